//! The sentence that follows the table. It states only what the reports show, whichever strategy they favour.

use super::{SaleReport, milliseconds};
use crate::arguments::Strategy;

/// Says which strategies sold tickets twice, and compares the mutex with the fastest other one that did not.
pub(super) fn conclusion(sales: &[SaleReport]) -> String {
    let (wrong, safe): (Vec<_>, Vec<_>) = sales.iter().partition(|sale| sale.went_wrong());
    let mut clauses: Vec<_> = wrong
        .iter()
        .map(|sale| {
            format!(
                "with {}, {} of {} sales were of a ticket already sold",
                title(sale),
                sale.lost_updates,
                sale.sold
            )
        })
        .collect();

    let mutex = safe.iter().find(|sale| sale.strategy == Strategy::Mutex.name());
    let others = safe.iter().filter(|sale| sale.strategy != Strategy::Mutex.name());
    let fastest = others.max_by(|one, other| one.requests_per_second.total_cmp(&other.requests_per_second));
    match (mutex, fastest) {
        (Some(mutex), Some(other)) => clauses.push(format!(
            "{} sold no ticket twice, at {:.2} times the throughput of the fastest correct alternative ({}) and with \
             a longest wait of {} against its {}",
            title(mutex),
            mutex.requests_per_second / other.requests_per_second,
            title(other),
            milliseconds(mutex.wait_max_us),
            milliseconds(other.wait_max_us),
        )),
        (Some(only), None) | (None, Some(only)) => clauses.push(format!(
            "with {}, no ticket was sold twice and the longest wait was {}",
            title(only),
            milliseconds(only.wait_max_us),
        )),
        (None, None) => {}
    }

    format!("In this run, {}.", clauses.join("; "))
}

fn title(sale: &SaleReport) -> &str {
    let strategy = Strategy::ALL
        .into_iter()
        .find(|strategy| strategy.name() == sale.strategy);
    strategy.map_or(&sale.strategy, |strategy| match strategy {
        Strategy::None => "no protection",
        Strategy::Optimistic => "optimistic transactions",
        Strategy::Spin => "the spin lock",
        Strategy::Mutex => "Lockkeeper's mutex",
    })
}

#[cfg(test)]
mod tests {
    use super::{SaleReport, conclusion};

    fn sale(strategy: &str, lost_updates: u64, requests_per_second: f64, wait_max_ms: u64) -> SaleReport {
        SaleReport {
            strategy: strategy.to_owned(),
            sold: 100 + lost_updates,
            lost_updates,
            requests_per_second,
            wait_max_us: wait_max_ms * 1_000,
            ..SaleReport::default()
        }
    }

    #[test]
    fn the_mutex_is_compared_with_the_fastest_correct_strategy_even_if_it_loses() {
        let sales = [
            sale("none", 50, 900.0, 1),
            sale("optimistic", 0, 400.0, 7),
            sale("spin", 0, 100.0, 80),
            sale("mutex", 0, 200.0, 9),
        ];
        assert_eq!(
            conclusion(&sales),
            "In this run, with no protection, 50 of 150 sales were of a ticket already sold; Lockkeeper's mutex sold \
             no ticket twice, at 0.50 times the throughput of the fastest correct alternative (optimistic \
             transactions) and with a longest wait of 9.00 ms against its 7.00 ms."
        );
    }

    #[test]
    fn no_strategy_is_assumed_to_be_right_or_wrong() {
        assert_eq!(
            conclusion(&[sale("none", 0, 900.0, 1), sale("mutex", 2, 200.0, 9)]),
            "In this run, with Lockkeeper's mutex, 2 of 102 sales were of a ticket already sold; with no protection, \
             no ticket was sold twice and the longest wait was 1.00 ms."
        );
    }
}
