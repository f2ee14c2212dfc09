//! A case of the simulation, its result, and how a failing one is shrunk.

use std::collections::BTreeSet;
use std::fmt;

use super::{Coverage, Violation};

/// One run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// Determines the whole run.
    pub seed: u64,
    /// Faults that are left out, by number.
    pub without: BTreeSet<usize>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    /// Counters of the behaviour that the run exercised.
    pub coverage: Coverage,
    /// The end of the trace, if requested.
    pub trace: Vec<String>,
    /// The numbers of the faults that were injected.
    pub(super) faults: Vec<usize>,
}

impl From<u64> for Case {
    fn from(seed: u64) -> Self {
        Case { seed, without: BTreeSet::new() }
    }
}

/// Removes faults for as long as the same invariant is still violated, leaving only those that are needed.
pub fn shrink(run: impl Fn(&Case) -> Outcome, case: &Case) -> Case {
    let mut smallest = case.clone();
    let first = run(case);
    let Some(violation) = &first.violation else { return smallest };
    let mut left = first.faults;
    loop {
        let before = left.len();
        for number in left.clone() {
            let mut fewer = smallest.clone();
            fewer.without.insert(number);
            let outcome = run(&fewer);
            if outcome.violation.as_ref().is_some_and(|found| found.invariant == violation.invariant) {
                (smallest, left) = (fewer, outcome.faults);
            }
        }
        if left.len() == before {
            return smallest;
        }
    }
}

impl fmt::Display for Case {
    /// The format that [`Case::read`] parses.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        if !self.without.is_empty() {
            let without: Vec<String> = self.without.iter().map(usize::to_string).collect();
            write!(f, " without {}", without.join(","))?;
        }
        Ok(())
    }
}

impl Case {
    /// Parses a line such as `17 without 2,5`. A `#` starts a comment.
    pub fn read(line: &str) -> Result<Self, String> {
        let malformed = || format!("invalid line `{line}`; expected: SEED [without NUMBERS]");
        let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
        let (seed, without) = match words.as_slice() {
            [seed] => (seed, ""),
            [seed, "without", without] => (seed, *without),
            _ => return Err(malformed()),
        };
        let numbers = without.split(',').filter(|number| !number.is_empty()).map(str::parse);
        let without = numbers.collect::<Result<_, _>>().map_err(|_| malformed())?;
        Ok(Case { seed: seed.parse().map_err(|_| malformed())?, without })
    }
}
