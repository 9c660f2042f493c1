//! Builds the table of all tests, and selects the rows to run.

use std::env;

use libtest_mimic::Arguments;

use super::{Case, Lane, Row, UnbuiltCase};

/// The options of `libtest-mimic` whose value may be the next word.
const OPTIONS_WITH_VALUES: [&str; 6] = ["--test-threads", "--logfile", "--skip", "--color", "--format", "-Z"];

/// The words in tests' names that stand for what the basic build lacks.
const UNBUILT_WORDS: [&str; 6] = ["etcd", "zookeeper", "postgres", "pgbouncer", "kube", "tls"];

const FULL_BUILD_ADVICE: &str = "add --full to ./test, or --features lockkeeper/__full-tests to cargo test";

/// A path without the name of its crate.
pub(super) fn below_root(path: &str) -> &str {
    path.split_once("::").map_or(path, |(_, rest)| rest)
}

/// All rows of this program with their names, by lane and then by name.
pub(super) fn table() -> Vec<(String, Row)> {
    let mut table = Vec::new();
    for case in inventory::iter::<Case> {
        let path = below_root(case.path);
        let mut rows = Vec::new();
        (case.add_rows)(&mut rows);
        assert!(!rows.is_empty(), "{path} is in no lane");

        for row in rows {
            let name = match row.label.as_str() {
                "" => path.to_owned(),
                label => format!("{path}::{label}"),
            };
            table.push((name, row));
        }
    }

    // These rows never run. They lead a run that names such a case to the refusal of their lane.
    for case in inventory::iter::<UnbuiltCase> {
        let row = Row::only(Lane::Stores, || unreachable!("the basic build refuses this lane"));
        table.push((below_root(case.path).to_owned(), row));
    }

    table.sort_by(|one, other| one.0.cmp(&other.0));
    if let Some(pair) = table.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        panic!("{} is in the table twice", pair[0].0);
    }

    table.sort_by_key(|(_, row)| row.lane);
    table
}

/// What the command line and the environment ask for.
pub(super) struct Selection {
    pub(super) arguments: Arguments,
    /// `libtest-mimic` takes only one filter.
    filters: Vec<String>,
    pub(super) lanes: Vec<Lane>,
    /// The index of the slice of [`Lane::Long`], and the number of slices.
    pub(super) slice: (usize, usize),
}

impl Selection {
    pub(super) fn read() -> Result<Self, String> {
        let mut options = Vec::<String>::new();
        let mut filters = Vec::new();
        for word in env::args() {
            let is_expected = options
                .last()
                .is_none_or(|last| OPTIONS_WITH_VALUES.contains(&last.as_str()));
            if is_expected || word.starts_with('-') {
                options.push(word);
            } else {
                filters.push(word);
            }
        }

        Ok(Self {
            arguments: Arguments::from_iter(options),
            filters,
            lanes: lanes(&env::var("LOCKKEEPER_LANES").unwrap_or_else(|_| "model".to_owned()))?,
            slice: slice(&env::var("LOCKKEEPER_SLICE").unwrap_or_else(|_| "1/1".to_owned()))?,
        })
    }

    /// With `--exact`, a filter is the name of a row, with or without its lane, or the name of a case.
    pub(super) fn matches(&self, name: &str, row: &Row) -> bool {
        let listed = format!("[{}] {name}", row.lane);
        let case = name.strip_suffix(&format!("::{}", row.label)).unwrap_or(name);
        let matches = |filter: &String| {
            [&*listed, name, case].contains(&filter.as_str()) || !self.arguments.exact && name.contains(filter)
        };
        (self.filters.is_empty() || self.filters.iter().any(matches)) && !self.arguments.skip.iter().any(matches)
    }

    /// Switches to the first lane of a test that `--exact` names, if the chosen lanes have none of its rows.
    ///
    /// An editor runs a test that way, and knows nothing of lanes.
    pub(super) fn follow_exact_name(&mut self, table: &[(String, Row)]) {
        if !self.arguments.exact || self.filters.is_empty() {
            return;
        }

        let named = table.iter().filter(|(name, row)| self.matches(name, row));
        let lanes: Vec<_> = named.map(|(_, row)| row.lane).collect();
        if !lanes.iter().any(|lane| self.lanes.contains(lane))
            && let Some(first) = Lane::ALL.into_iter().find(|lane| lanes.contains(lane))
        {
            self.lanes = vec![first];
        }
    }

    /// Rejects a run that asks for tests which the basic build has left out, and that would pass without them.
    pub(super) fn check_basic_build(&self, table: &[(String, Row)]) -> Result<(), String> {
        if self.lanes.iter().any(|lane| *lane > Lane::Wire) {
            return Err(format!("only the lanes model and wire are built: {FULL_BUILD_ADVICE}"));
        }

        // The models of the other stores are built, and a run without servers may mean those.
        let is_of_model = |(name, row): &(String, Row)| row.lane == Lane::Model && self.matches(name, row);
        let means_models = self.lanes == [Lane::Model] && table.iter().any(is_of_model);
        match self.filters.iter().find(|filter| names_unbuilt_store(filter)) {
            Some(filter) if !means_models => Err(format!(
                "{filter:?} selects tests of a driver that is not built: {FULL_BUILD_ADVICE}"
            )),
            _ => Ok(()),
        }
    }

    /// Rejects a run that would pass without running the test that it names, or that nextest cannot run.
    ///
    /// Cargo gives a filter to every test program, so a name that this program lacks is an error only under nextest.
    pub(super) fn check(&self, chosen: usize, left_out: Option<&Lane>) -> Result<(), String> {
        let is_nextest = env::var_os("NEXTEST").is_some();
        if is_nextest && self.lanes != [Lane::Model] {
            return Err("nextest can run only the lane model, because the others share servers: use ./test".to_owned());
        }

        if chosen > 0 || self.arguments.list || !self.arguments.exact {
            return Ok(());
        }
        match left_out {
            Some(Lane::Packets) => Err("this test is in another lane: use .ci/packets".to_owned()),
            Some(_) => Err("this test is in another slice: unset LOCKKEEPER_SLICE".to_owned()),
            None if is_nextest => Err(format!("there is no test {:?}", self.filters)),
            None => Ok(()),
        }
    }
}

fn names_unbuilt_store(filter: &str) -> bool {
    UNBUILT_WORDS.iter().any(|word| filter.contains(word)) && !filter.ends_with("_model")
}

fn lanes(list: &str) -> Result<Vec<Lane>, String> {
    if list == "all" {
        return Ok(Lane::ALL.to_vec());
    }
    let lane = |word: &str| {
        let mut lanes = Lane::ALL.into_iter().chain([Lane::Packets]);
        let known = lanes.find(|lane| lane.to_string() == word);
        known.ok_or_else(|| format!("there is no lane {word:?}: use model, wire, stores, timed, long or all"))
    };
    list.split(',').map(lane).collect()
}

fn slice(text: &str) -> Result<(usize, usize), String> {
    let numbers = text.split_once('/').map(|(one, all)| (one.parse(), all.parse()));
    match numbers {
        Some((Ok(one), Ok(all))) if (1..=all).contains(&one) => Ok((one - 1, all)),
        _ => Err(format!("LOCKKEEPER_SLICE is {text:?}: use 2/6 for the second of six")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_basic_build(lanes: &[Lane], filters: &[&str]) -> Result<(), String> {
        let row = |name: &str, lane| (name.to_owned(), Row::only(lane, || ()));
        let table = [
            row("mutex::excludes::etcd_model", Lane::Model),
            row("mutex::excludes::redis", Lane::Wire),
            row("mutex::excludes::etcd", Lane::Stores),
        ];
        let selection = Selection {
            arguments: Arguments::default(),
            filters: filters.iter().map(|filter| (*filter).to_owned()).collect(),
            lanes: lanes.to_vec(),
            slice: (0, 1),
        };
        selection.check_basic_build(&table)
    }

    #[test]
    fn the_basic_build_refuses_other_lanes() {
        for lane in [Lane::Stores, Lane::Timed, Lane::Long, Lane::Packets] {
            let advice = check_basic_build(&[Lane::Model, lane], &[]).unwrap_err();
            assert!(advice.contains("add --full"), "{advice}");
        }
    }

    #[test]
    fn the_basic_build_refuses_a_filter_for_another_store() {
        for filters in [&["etcd"][..], &["mutex", "::postgres"], &["security::tls"]] {
            let advice = check_basic_build(&[Lane::Model, Lane::Wire], filters).unwrap_err();
            assert!(advice.contains("add --full"), "{advice}");
        }
        assert!(check_basic_build(&[Lane::Model], &["backend::zookeeper"]).is_err());
    }

    #[test]
    fn the_basic_build_runs_redis_and_the_models() {
        for filters in [&[][..], &["mutex"], &["etcd_model"]] {
            assert_eq!(check_basic_build(&[Lane::Model, Lane::Wire], filters), Ok(()));
        }
        assert_eq!(check_basic_build(&[Lane::Model], &["etcd"]), Ok(()));
    }
}
