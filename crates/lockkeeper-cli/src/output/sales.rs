//! The output of `demo`.

use super::colour::Paint;
use super::conclusion::conclusion;
use super::text::write_json;
use comfy_table::{Attribute, Cell, CellAlignment, Color, Table, presets};
use serde::Serialize;
use std::io::{self, Write};

/// One strategy's sale. The order of the fields is the order in JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct SaleReport {
    /// The strategy's name.
    pub strategy: String,
    /// Tickets at the start.
    pub stock: u64,
    /// Purchase attempts.
    pub requests: u64,
    /// Tickets sold.
    pub sold: u64,
    /// Tickets sold above the stock.
    pub oversold: u64,
    /// Sales of a ticket that was already sold, because one decrement overwrote another.
    pub lost_updates: u64,
    /// The duration of the sale.
    pub seconds: f64,
    /// Requests per second.
    pub requests_per_second: f64,
    /// The median wait, in microseconds.
    pub wait_p50_us: u64,
    /// The 99th percentile of the wait, in microseconds.
    pub wait_p99_us: u64,
    /// The longest wait, in microseconds.
    pub wait_max_us: u64,
    /// Round trips to the engine for each ticket sold.
    pub round_trips_per_sale: f64,
}

impl SaleReport {
    /// Whether tickets were oversold or updates were lost.
    #[must_use]
    pub fn went_wrong(&self) -> bool {
        self.oversold > 0 || self.lost_updates > 0
    }
}

/// Prints one sale as one line of JSON.
///
/// # Errors
///
/// Writing to `out` failed.
pub fn write_sale_line(out: &mut dyn Write, sale: &SaleReport) -> io::Result<()> {
    write_json(out, sale)
}

/// Prints all sales as a table, and a sentence that sums them up.
///
/// # Errors
///
/// Writing to `out` failed.
pub fn write_sales(out: &mut dyn Write, sales: &[SaleReport], paint: Paint) -> io::Result<()> {
    let headings = [
        "strategy",
        "sold",
        "oversold",
        "sold twice",
        "requests/s",
        "median wait",
        "longest wait",
        "round trips/sale",
    ];
    let mut table = Table::new();
    table.load_style(presets::UTF8_HORIZONTAL_ONLY);
    // Use the table's own colours. It would count the escape codes of `Paint` towards the column width.
    if paint.is_coloured() {
        table.enforce_styling()
    } else {
        table.force_no_tty()
    };
    table.set_header(headings.map(|heading| Cell::new(heading).add_attribute(Attribute::Bold)));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    for sale in sales {
        let fault = |count: u64| Cell::new(count).fg(if count > 0 { Color::DarkRed } else { Color::DarkGreen });
        table.add_row([
            Cell::new(&sale.strategy),
            Cell::new(sale.sold),
            fault(sale.oversold),
            fault(sale.lost_updates),
            Cell::new(format!("{:.0}", sale.requests_per_second)),
            Cell::new(milliseconds(sale.wait_p50_us)),
            Cell::new(milliseconds(sale.wait_max_us)),
            Cell::new(format!("{:.2}", sale.round_trips_per_sale)),
        ]);
    }
    writeln!(out, "{table}\n{}", conclusion(sales))
}

pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{}.{:02} ms", microseconds / 1_000, microseconds % 1_000 / 10)
}

#[cfg(test)]
mod tests {
    use super::{SaleReport, write_sale_line, write_sales};
    use crate::output::Paint;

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
        write_sale_line(&mut bytes, &sale(7)).expect("memory");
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
        let print = |paint| {
            let mut bytes = Vec::new();
            write_sales(&mut bytes, &[sale(7), sale(0)], paint).expect("memory");
            String::from_utf8(bytes).expect("text")
        };
        let plain = print(Paint::new(false));
        for part in ["strategy", "round trips/sale", "107", "1.25 ms", "52.00 ms", "600"] {
            assert!(plain.contains(part), "{part} in\n{plain}");
        }
        assert!(!plain.contains('\u{1b}'));
        assert!(print(Paint::new(true)).contains('\u{1b}'));
    }
}
