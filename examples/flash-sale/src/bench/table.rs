//! Formats the results for the terminal.

use crate::load::Figures;
use comfy_table::{Attribute, Cell, CellAlignment, Color, Table, presets};

/// The table that `flash-sale bench` prints. It has the same columns as the page, and is at most 100 characters wide.
pub(super) fn table(sales: &[Figures]) -> Table {
    const HEADINGS: [&str; 13] = [
        "strategy",
        "requests",
        "stock",
        "sold",
        "oversold",
        "lost\nupdates",
        "sold\nout",
        "turned\naway",
        "failed",
        "per\nsecond",
        "wait\np50",
        "wait\np99",
        "wait\nmax",
    ];
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(HEADINGS.map(|heading| Cell::new(heading).add_attribute(Attribute::Bold)));
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 1));
        if number > 0 {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    for sale in sales {
        let fault = |count: u64| match count {
            0 => Cell::new(0),
            count => Cell::new(count).fg(Color::Red),
        };
        table.add_row([
            Cell::new(sale.strategy.name()),
            Cell::new(sale.requests),
            Cell::new(sale.books.stock),
            Cell::new(sale.books.sold),
            fault(sale.books.oversold),
            fault(sale.books.lost_updates),
            Cell::new(sale.sold_out),
            Cell::new(sale.turned_away),
            fault(sale.failed),
            Cell::new(format!("{:.0}", sale.per_second)),
            Cell::new(time(sale.wait.p50)),
            Cell::new(time(sale.wait.p99)),
            Cell::new(time(sale.wait.max)),
        ]);
    }
    table
}

/// Formats a duration with two or three digits and a suitable unit.
fn time(microseconds: u64) -> String {
    match microseconds {
        0..1_000 => format!("{microseconds} µs"),
        1_000..10_000 => format!("{}.{} ms", microseconds / 1_000, microseconds % 1_000 / 100),
        10_000..1_000_000 => format!("{} ms", microseconds / 1_000),
        _ => format!("{}.{} s", microseconds / 1_000_000, microseconds % 1_000_000 / 100_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sale::Strategy;
    use crate::stock::Books;

    #[test]
    fn the_table_shows_what_was_sold_and_what_went_wrong() {
        let mut figures = Figures::none_yet(Strategy::None, 5_000, 4_000);
        figures.books = Books::new(4_000, 3_900, 4_711);
        figures.wait.p50 = 1_250;
        let text = table(&[figures]).to_string();
        for part in ["none", "4711", "711", "4611", "1.2 ms", "updates"] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
    }

    #[test]
    fn it_fits_on_a_hundred_columns() {
        let sales = Strategy::ALL.map(|strategy| {
            let mut figures = Figures::none_yet(strategy, 200_000, 160_000);
            figures.books = Books::new(160_000, 159_000, 200_000);
            figures.sold_out = 40_000;
            figures.per_second = 12_345.6;
            (figures.wait.p50, figures.wait.p99, figures.wait.max) = (999, 999_999, 59_999_999);
            figures
        });
        let text = table(&sales).to_string();
        let widest = text.lines().map(|line| line.chars().count()).max();
        assert!(widest <= Some(100), "{widest:?} columns:\n{text}");
    }

    #[test]
    fn times_are_short() {
        for (microseconds, expected) in [
            (999, "999 µs"),
            (1_250, "1.2 ms"),
            (99_999, "99 ms"),
            (7_196_600, "7.1 s"),
        ] {
            assert_eq!(time(microseconds), expected);
        }
    }
}
