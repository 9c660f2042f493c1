//! The text for `bench/README.md`.

use std::fmt::Write;
use std::thread::available_parallelism;

use super::{HEADINGS, Table};
use crate::stage::Stage;

const INTRODUCTION: &str = "# Benchmark

This benchmark compares Lockkeeper with the bare Redis driver, the crate `rslock` and tokio's
in-process mutex. It starts its own server and runs the contenders in alternating rounds. Each
result is the median of those rounds.

```sh
cargo run --release -p lockkeeper-bench                  # everything, some minutes
cargo run --release -p lockkeeper-bench -- --quick       # about a minute
cargo run --release -p lockkeeper-bench -- --only many-names --rounds 9
cargo run --release -p lockkeeper-bench -- --markdown > bench/README.md
```

It needs `redis-server` on the `PATH`, or another server program in `LOCKKEEPER_REDIS_SERVER`.

How to read the tables:

- Times and rates depend on the machine and its load, so compare the ratios. Each ratio is the
  median of the per-round ratios to the baseline named next to it.
- *Bare driver, same scripts* sends Lockkeeper's scripts without the library. It uses the same
  arguments and connection settings, on one multiplexed connection.
- *Redisson* and *plain* are Lockkeeper's two storage layouts. No Java code runs here.
- A dash means that the contender lacks the feature.
";

pub(crate) fn render(stage: &Stage, tables: &[Table]) -> String {
    let mut text = INTRODUCTION.to_owned();
    let cores = available_parallelism().map_or(0, usize::from);
    let run = if stage.quick { "a quick run" } else { "a full run" };
    let _ = writeln!(
        text,
        "\nThese results are from {run} on {cores} shared cores, over loopback, with {}.",
        stage.server.version()
    );
    for table in tables {
        let _ = writeln!(text, "\n## {}\n\n{}\n", table.title, wrap(&table.note));
        let _ = writeln!(text, "| {} |", HEADINGS.join(" | "));
        let _ = writeln!(text, "|{}", "---|".repeat(HEADINGS.len()));
        for row in &table.rows {
            let _ = writeln!(text, "| {} |", row.cells().join(" | "));
        }
    }
    text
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
