//! The text for `dev/bench/README.md` and `dev/bench/consensus.md`.

use std::thread::available_parallelism;

use super::{HEADINGS, Table, summary};
use crate::stage::Stage;

pub(crate) fn render(stage: &Stage, tables: &[Table]) -> String {
    let opening = format!(
        "This benchmark compares Lockkeeper with rslock (Rust), Redisson (Java), redsync and rueidislock (Go), and \
         the bare Redis driver. All results are from one {} run on {} shared cores, over loopback, with {}. {}",
        stage.choose("full", "quick"),
        available_parallelism().map_or(0, usize::from),
        stage.server.version(),
        stage.remarks(),
    );
    let blocks = vec![
        "# Benchmark".to_owned(),
        wrap(&opening),
        "etcd and ZooKeeper have [their own benchmark](consensus.md).".to_owned(),
        "## Summary".to_owned(),
        grid(summary::RATE_HEADINGS, tables.iter().filter_map(summary::rates)),
        summary::sentence(tables),
        grid(summary::MISSED_HEADINGS, summary::missed(tables)),
        include_str!("method.md").trim_end().to_owned(),
    ];
    page(blocks, tables)
}

/// `setting` has the sentences that describe the servers and the peers.
pub(crate) fn render_consensus(setting: &str, tables: &[Table]) -> String {
    let opening = format!(
        "This benchmark compares Lockkeeper with etcd's Go client, etcdctl and Curator (Java). All results are from \
         one run on {} shared cores, over loopback. {setting}",
        available_parallelism().map_or(0, usize::from),
    );
    let blocks = vec![
        "# Benchmark on etcd and ZooKeeper".to_owned(),
        wrap(&opening),
        "## Summary".to_owned(),
        grid(["benchmark", "figure", "result", "goal"], summary::goals(tables, true)),
        summary::sentence(tables),
        grid(summary::MISSED_HEADINGS, summary::missed(tables)),
        include_str!("consensus_method.md").trim_end().to_owned(),
    ];
    page(blocks, tables)
}

/// Appends the tables to the opening `blocks`.
fn page(mut blocks: Vec<String>, tables: &[Table]) -> String {
    for table in tables {
        let rows = table.rows.iter().map(super::Row::cells);
        blocks.extend([format!("## {}", table.title), wrap(&table.note), grid(HEADINGS, rows)]);
    }
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

/// Formats a table, or nothing if it has no rows.
fn grid<const N: usize>(headings: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let lines: Vec<_> = rows
        .into_iter()
        .map(|cells| format!("| {} |", cells.join(" | ")))
        .collect();
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "| {} |\n|{}\n{}",
        headings.join(" | "),
        "---|".repeat(N),
        lines.join("\n")
    )
}

/// Wraps a paragraph at 100 columns.
fn wrap(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < 100 => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}
