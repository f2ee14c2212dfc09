//! Queues the runs of a test in which the roles that it plays choose other protocol branches. Without `explore`, there is one run.

use std::collections::{BTreeSet, VecDeque};

use super::faults::{Fault, Kind};
use super::messages::Options;
use super::outcome::Outcome;
use super::parts::Script;

pub(super) struct Exploration<'a> {
    options: &'a Options,
    /// Breadth first, so that a bound omits the runs that differ from the first in the most choices.
    queue: VecDeque<Script>,
    /// The keys of the test's own script that some run has followed to their end.
    followed: BTreeSet<String>,
    omissions: BTreeSet<String>,
    pub(super) runs: usize,
}

impl<'a> Exploration<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        let queue = VecDeque::from([options.choices.clone()]);
        Exploration { options, queue, followed: BTreeSet::new(), omissions: BTreeSet::new(), runs: 0 }
    }

    /// The script of the next run, with a seed that gives that run its own idempotency keys.
    pub(super) fn begin_run(&mut self) -> Option<(Script, String)> {
        if self.options.explore.is_some_and(|bounds| self.runs >= bounds.max_runs.max(1)) {
            return None;
        }
        let script = self.queue.pop_front()?;
        let seed = &self.options.seed;
        self.runs += 1;
        Some((script, if self.runs == 1 { seed.clone() } else { format!("{seed}/run {}/", self.runs) }))
    }

    pub(super) fn add(&mut self, outcome: &mut Outcome) {
        self.queue.extend(std::mem::take(&mut outcome.cast.alternatives));
        self.omissions.append(&mut outcome.cast.omissions);
        self.omissions.append(&mut outcome.cast.silenced);
        self.followed.extend(self.options.choices.followed_by(&outcome.choices).cloned());
    }

    /// Fails if no run has made all the choices that the test has scripted for a role, because the test would then pass without them.
    pub(super) fn check_script(&self) -> Result<(), Fault> {
        let Some((role, labels)) = self.options.choices.0.iter().find(|(role, _)| !self.followed.contains(*role))
        else {
            return Ok(());
        };
        let problem = format!(
            "the session has ended before `{role}` could choose `{}`\n\
             hint: list only the labels at which the role has a choice, and give the other roles values that lead there",
            labels.join("`, `")
        );
        Err(Fault::new(Kind::Usage, problem))
    }

    /// Describes what the bounds have left out.
    pub(super) fn into_omissions(mut self) -> BTreeSet<String> {
        if let Some(next) = self.queue.front_mut() {
            next.0.retain(|_, labels| !labels.is_empty());
            let example = next.to_string();
            let (runs, left) = (self.runs, self.queue.len());
            self.omissions.insert(format!(
                "at least {left} more after the first {runs} runs, such as the one in which {example}"
            ));
        }
        self.omissions
    }
}
