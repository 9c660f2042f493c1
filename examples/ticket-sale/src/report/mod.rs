//! The results of the sales: a table and a sentence for people, JSON for programs.

mod conclusion;

use conclusion::conclusion;
use std::io::{self, IsTerminal, Write};

/// The columns of the table. The first is aligned to the left.
const HEADINGS: [&str; 8] = [
    "strategy",
    "sold",
    "oversold",
    "sold twice",
    "requests/s",
    "median wait",
    "longest wait",
    "round trips/sale",
];
// Parameters of the ANSI escape sequence that styles text.
const BOLD: &str = "1";
const RED: &str = "31";
const GREEN: &str = "32";

/// One strategy's sale.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SaleReport {
    /// The strategy's name.
    pub(crate) strategy: String,
    /// Tickets at the start.
    pub(crate) stock: u64,
    /// Purchase attempts.
    pub(crate) requests: u64,
    /// Tickets sold.
    pub(crate) sold: u64,
    /// Tickets sold above the stock.
    pub(crate) oversold: u64,
    /// Sales of a ticket that was already sold, because one decrement overwrote another.
    pub(crate) lost_updates: u64,
    /// The duration of the sale.
    pub(crate) seconds: f64,
    /// Requests per second.
    pub(crate) requests_per_second: f64,
    /// The median wait, in microseconds.
    pub(crate) wait_p50_us: u64,
    /// The 99th percentile of the wait, in microseconds.
    pub(crate) wait_p99_us: u64,
    /// The longest wait, in microseconds.
    pub(crate) wait_max_us: u64,
    /// Round trips to the engine for each ticket sold.
    pub(crate) round_trips_per_sale: f64,
}

impl SaleReport {
    /// Whether tickets were oversold or updates were lost.
    pub(crate) fn went_wrong(&self) -> bool {
        self.oversold > 0 || self.lost_updates > 0
    }
}

/// Prints one sale as one line of JSON. A strategy's name needs no escaping.
pub(crate) fn write_json(out: &mut dyn Write, sale: &SaleReport) -> io::Result<()> {
    let fields = [
        ("strategy", format!("\"{}\"", sale.strategy)),
        ("stock", sale.stock.to_string()),
        ("requests", sale.requests.to_string()),
        ("sold", sale.sold.to_string()),
        ("oversold", sale.oversold.to_string()),
        ("lost_updates", sale.lost_updates.to_string()),
        ("seconds", format!("{:?}", sale.seconds)),
        ("requests_per_second", format!("{:?}", sale.requests_per_second)),
        ("wait_p50_us", sale.wait_p50_us.to_string()),
        ("wait_p99_us", sale.wait_p99_us.to_string()),
        ("wait_max_us", sale.wait_max_us.to_string()),
        ("round_trips_per_sale", format!("{:?}", sale.round_trips_per_sale)),
    ];

    let members = fields.map(|(name, value)| format!("\"{name}\":{value}"));
    writeln!(out, "{{{}}}", members.join(","))?;
    out.flush()
}

/// Whether to colour standard output. A non-empty `NO_COLOR` disables colour, as no-color.org specifies.
pub(crate) fn colour_wanted() -> bool {
    io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|text| text.is_empty())
        && std::env::var_os("TERM").is_none_or(|kind| kind != "dumb")
}

/// Prints all sales as a table, and a sentence that sums them up.
pub(crate) fn write_table(out: &mut dyn Write, sales: &[SaleReport], coloured: bool) -> io::Result<()> {
    let mut rows = vec![HEADINGS.map(|heading| (heading.to_owned(), Some(BOLD)))];
    rows.extend(sales.iter().map(cells));

    for row in &rows {
        for (column, (text, style)) in row.iter().enumerate() {
            let width = rows.iter().map(|row| row[column].0.len()).max().unwrap_or(0);
            let padded = match column {
                0 => format!("{text:<width$}"),
                _ => format!("   {text:>width$}"),
            };
            match style {
                Some(style) if coloured => write!(out, "\u{1b}[{style}m{padded}\u{1b}[0m")?,
                _ => write!(out, "{padded}")?,
            }
        }
        writeln!(out)?;
    }

    writeln!(out, "\n{}", conclusion(sales))
}

/// The text and the style of each cell in a sale's row.
fn cells(sale: &SaleReport) -> [(String, Option<&'static str>); HEADINGS.len()] {
    let fault = |count: u64| (count.to_string(), Some(if count > 0 { RED } else { GREEN }));
    [
        (sale.strategy.clone(), None),
        (sale.sold.to_string(), None),
        fault(sale.oversold),
        fault(sale.lost_updates),
        (format!("{:.0}", sale.requests_per_second), None),
        (milliseconds(sale.wait_p50_us), None),
        (milliseconds(sale.wait_max_us), None),
        (format!("{:.2}", sale.round_trips_per_sale), None),
    ]
}

fn milliseconds(microseconds: u64) -> String {
    format!("{}.{:02} ms", microseconds / 1_000, microseconds % 1_000 / 10)
}

#[cfg(test)]
mod tests {
    use super::{SaleReport, write_json, write_table};

    fn sale(oversold: u64) -> SaleReport {
        SaleReport {
            strategy: "none".to_owned(),
            stock: 100,
            requests: 300,
            sold: 100 + oversold,
            oversold,
            lost_updates: 0,
            seconds: 0.5,
            requests_per_second: 600.0,
            wait_p50_us: 1_250,
            wait_p99_us: 40_009,
            wait_max_us: 52_000,
            round_trips_per_sale: 2.0,
        }
    }

    #[test]
    fn a_line_of_json_has_the_documented_fields() {
        let mut bytes = Vec::new();
        write_json(&mut bytes, &sale(7)).expect("memory");
        assert_eq!(
            String::from_utf8(bytes).expect("text"),
            "{\"strategy\":\"none\",\"stock\":100,\"requests\":300,\"sold\":107,\"oversold\":7,\"lost_updates\":0,\
             \"seconds\":0.5,\"requests_per_second\":600.0,\"wait_p50_us\":1250,\"wait_p99_us\":40009,\
             \"wait_max_us\":52000,\"round_trips_per_sale\":2.0}\n"
        );
        assert!(sale(7).went_wrong() && !sale(0).went_wrong());
    }

    #[test]
    fn the_table_shows_all_and_colours_only_when_asked() {
        let print = |coloured| {
            let mut bytes = Vec::new();
            write_table(&mut bytes, &[sale(7), sale(0)], coloured).expect("memory");
            String::from_utf8(bytes).expect("text")
        };

        let plain = print(false);
        for part in ["strategy", "round trips/sale", "107", "1.25 ms", "52.00 ms", "600"] {
            assert!(plain.contains(part), "{part} in\n{plain}");
        }
        assert!(!plain.contains('\u{1b}'));

        assert!(print(true).contains('\u{1b}'));
    }
}
