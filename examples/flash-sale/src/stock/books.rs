//! The totals of a sale, as stored in the database.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The stock and its sales, as counted in the database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Books {
    /// The initial stock.
    pub stock: u64,
    /// The remaining stock.
    pub left: u64,
    /// Sales on record.
    pub sold: u64,
    /// Sales beyond the stock.
    pub oversold: u64,
    /// Sales whose decrement of the stock was overwritten by another sale.
    pub lost_updates: u64,
}

impl Books {
    /// Derives the totals from the three stored numbers.
    #[must_use]
    pub fn new(stock: u64, left: u64, sold: u64) -> Self {
        Self {
            stock,
            left,
            sold,
            oversold: sold.saturating_sub(stock),
            lost_updates: sold.saturating_sub(stock.saturating_sub(left)),
        }
    }

    /// Whether nothing was oversold and the stock fell by exactly the number of sales.
    #[must_use]
    pub const fn add_up(&self) -> bool {
        self.oversold == 0 && self.stock - self.left == self.sold
    }
}

#[cfg(test)]
mod tests {
    use super::Books;

    #[test]
    fn lost_updates_are_counted() {
        let books = Books::new(100, 40, 130);
        assert_eq!((books.oversold, books.lost_updates), (30, 70));
        assert!(!books.add_up());
        assert!(Books::new(100, 40, 60).add_up());
        assert!(
            !Books::new(100, 40, 59).add_up(),
            "a ticket left the stock and reached nobody"
        );
    }
}
