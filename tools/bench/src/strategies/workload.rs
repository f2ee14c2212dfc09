//! The workloads of `rekindle-bench strategies`, modelled on those of "Let It Recover" (Neykova and Yoshida, CC 2017).
//!
//! Each is a list of interactions, and those that share a role happen in order. Before each send, a role works for a number of units.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use rekindle_protocol::image::Image;
use serde::{Deserialize, Serialize};

/// Which one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// Four pairs of roles download pages over HTTP and parse them; a coordinator starts them and collects the results
    Crawler,
    /// Six roles pass a token around a ring
    Ring,
    /// A coordinator distributes work to six mappers; a reducer collects their results and reports back
    MapReduce,
    /// A client calls two servers in turn, while two unrelated roles exchange messages
    Calculator,
    /// The protocol of the recovery table in the paper's talk
    #[value(skip)]
    Example,
}

#[derive(Clone)]
pub(super) struct Workload {
    pub(super) roles: Vec<String>,
    /// The roles whose work is to fetch a page.
    pub(super) downloaders: Vec<String>,
    interactions: Vec<Interaction>,
}

#[derive(Clone, Copy)]
struct Interaction {
    from: usize,
    to: usize,
    /// The units of work that the sender does before sending.
    work: u32,
}

/// One step of a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Work for a number of units, then send a label to a peer: `(units, peer, label)`.
    Send(u32, String, String),
    /// Receive a label from a peer: `(peer, label)`.
    Receive(String, String),
}

impl Workload {
    pub(super) fn new(kind: Kind) -> Self {
        let (names, interactions): (&[&str], Vec<(usize, usize, u32)>) = match kind {
            Kind::Crawler => {
                let pairs = || (1..=8).step_by(2);
                let begin = pairs().map(|one| (0, one, 0));
                let rounds = (0..12).flat_map(|_| pairs().flat_map(|one| [(one, one + 1, 1), (one + 1, one, 1)]));
                let end = pairs().flat_map(|one| [(one, 0, 1), (one + 1, 0, 1)]);
                (&["M", "D1", "P1", "D2", "P2", "D3", "P3", "D4", "P4"], begin.chain(rounds).chain(end).collect())
            }
            Kind::Ring => {
                (&["R1", "R2", "R3", "R4", "R5", "R6"], (0..30).map(|step| (step % 6, (step + 1) % 6, 1)).collect())
            }
            Kind::MapReduce => {
                let round = |_| {
                    let map = (1..=6).map(|worker| (0, worker, 0));
                    let reduce = (1..=6).map(|worker| (worker, 7, 7));
                    map.chain(reduce).chain([(7, 0, 1)])
                };
                (&["M", "W1", "W2", "W3", "W4", "W5", "W6", "R"], (0..3).flat_map(round).collect())
            }
            Kind::Calculator => {
                let round = |_| [(0, 1, 1), (1, 0, 2), (0, 2, 1), (2, 0, 2), (3, 4, 3), (4, 3, 3)];
                (&["C", "Add", "Multiply", "Meter", "Log"], (0..5).flat_map(round).collect())
            }
            Kind::Example => (&["A", "B", "C", "E"], vec![(1, 2, 0), (2, 3, 0), (1, 0, 0), (2, 0, 0)]),
        };
        let interaction = |(from, to, work)| Interaction { from, to, work };
        let downloaders = names.iter().filter(|name| kind == Kind::Crawler && name.starts_with('D'));
        Workload {
            roles: names.iter().map(|name| (*name).to_owned()).collect(),
            downloaders: downloaders.map(|name| (*name).to_owned()).collect(),
            interactions: interactions.into_iter().map(interaction).collect(),
        }
    }

    /// The workload repeated `times` times in sequence.
    pub(super) fn repeated(self, times: u16) -> Self {
        Workload { interactions: self.interactions.repeat(times.into()), ..self }
    }

    /// The workload as a Scribble module with the protocol `Work`.
    pub(super) fn protocol(&self) -> String {
        let roles = self.roles.iter().map(|role| format!("role {role}")).collect::<Vec<_>>().join(", ");
        let lines = self.labelled().map(|(label, Interaction { from, to, .. })| {
            format!("  {label}() from {} to {};\n", self.roles[*from], self.roles[*to])
        });
        format!("module work;\nglobal protocol Work({roles}) {{\n{}}}\n", lines.collect::<String>())
    }

    pub(super) fn image(&self) -> Result<Image> {
        let source = self.protocol();
        let program = rekindle_protocol::load("work.scr", &[], &mut |_| Some(source.clone()));
        let image = program.ok().and_then(|program| program.compile(None).ok());
        image.with_context(|| format!("the workload is not a valid protocol:\n{source}"))
    }

    /// The sender and the receiver of each message.
    pub(super) fn messages(&self) -> Vec<[&str; 2]> {
        self.interactions.iter().map(|it| [it.from, it.to].map(|role| self.roles[role].as_str())).collect()
    }

    /// The steps of each role.
    pub(super) fn steps(&self) -> BTreeMap<String, Vec<Step>> {
        let mut steps: BTreeMap<String, Vec<Step>> = BTreeMap::new();
        for (label, Interaction { from, to, work }) in self.labelled() {
            let (from, to) = (&self.roles[*from], &self.roles[*to]);
            steps.entry(from.clone()).or_default().push(Step::Send(*work, to.clone(), label.clone()));
            steps.entry(to.clone()).or_default().push(Step::Receive(from.clone(), label));
        }
        steps
    }

    /// Events of all roles together.
    pub(super) fn events(&self) -> u64 {
        2 * self.interactions.len() as u64
    }

    /// The units of work on the critical path.
    pub(super) fn units(&self) -> u32 {
        let mut times = vec![0; self.roles.len()];
        for Interaction { from, to, work } in &self.interactions {
            times[*from] += work;
            times[*to] = times[*to].max(times[*from]);
        }
        times.into_iter().max().unwrap_or(0)
    }

    /// The sends that work precedes.
    pub(super) fn tasks(&self) -> u64 {
        self.interactions.iter().filter(|it| it.work > 0).count() as u64
    }

    /// The time to finish if only work took time, and each step began `delay(role, step)` late.
    pub(super) fn least_time(&self, unit: Duration, delay: impl Fn(&str, usize) -> Duration) -> Duration {
        let (mut times, mut steps) = (vec![Duration::ZERO; self.roles.len()], vec![0; self.roles.len()]);
        for &Interaction { from, to, work } in &self.interactions {
            for role in [from, to] {
                times[role] += delay(&self.roles[role], steps[role]);
                steps[role] += 1;
            }
            times[from] += unit * work;
            times[to] = times[to].max(times[from]);
        }
        times.into_iter().max().unwrap_or_default()
    }

    /// The step that a role is in after `units` units of a crash-free run, and the time spent in it; `None` if the role has finished.
    pub(super) fn step_at(&self, role: usize, units: f64) -> Option<(usize, f64)> {
        let mut times = vec![0; self.roles.len()];
        let mut steps = 0;
        for Interaction { from, to, work } in &self.interactions {
            let begin = times[role];
            times[*from] += work;
            times[*to] = times[*to].max(times[*from]);
            if role != *from && role != *to {
                continue;
            }
            if f64::from(times[role]) > units {
                return Some((steps, units - f64::from(begin)));
            }
            steps += 1;
        }
        None
    }

    /// The number of events that each role can perform if `role` stops before `step`.
    pub(super) fn events_without(&self, role: usize, step: usize) -> Vec<usize> {
        let (mut done, mut is_blocked) = (vec![0; self.roles.len()], vec![false; self.roles.len()]);
        for Interaction { from, to, .. } in &self.interactions {
            is_blocked[role] |= done[role] == step;
            is_blocked[*to] |= is_blocked[*from];
            done[*from] += usize::from(!is_blocked[*from]);
            done[*to] += usize::from(!is_blocked[*to]);
        }
        done
    }

    fn labelled(&self) -> impl Iterator<Item = (String, &Interaction)> {
        self.interactions.iter().enumerate().map(|(number, it)| (format!("m{number}"), it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_is_a_protocol() {
        for kind in Kind::value_variants() {
            let workload = Workload::new(*kind);
            assert_eq!(workload.image().expect("it compiles").roles, workload.roles);
            let steps = workload.steps();
            assert_eq!(steps.values().map(Vec::len).sum::<usize>() as u64, workload.events());
            assert!((20..40).contains(&workload.units()), "{kind:?} takes {} units", workload.units());
        }
    }

    #[test]
    fn a_delay_costs_time_only_where_the_role_would_not_have_waited() {
        let (ring, unit) = (Workload::new(Kind::Ring), Duration::from_secs(1));
        let delayed = |at| ring.least_time(unit, |role, step| unit * u32::from((role, step) == ("R3", at)));
        // R3 waits two units for the first token, and then works.
        assert_eq!((delayed(0), delayed(1)), (unit * 30, unit * 31));
    }

    #[test]
    fn a_role_that_stops_blocks_only_those_that_wait_for_it() {
        // The token is sent to R2, which does not receive it.
        assert_eq!(Workload::new(Kind::Ring).events_without(1, 0), [1, 0, 0, 0, 0, 0]);
        // The client does nothing, and the two unrelated roles finish.
        assert_eq!(Workload::new(Kind::Calculator).events_without(0, 0), [0, 0, 0, 10, 10]);
    }

    #[test]
    fn every_role_is_in_some_step_until_it_is_done() {
        let ring = Workload::new(Kind::Ring);
        // R2 waits for the first token, works, and waits for the next.
        assert_eq!(ring.step_at(1, 0.5), Some((0, 0.5)));
        assert_eq!(ring.step_at(1, 1.25), Some((1, 0.25)));
        assert_eq!(ring.step_at(1, 6.5), Some((2, 4.5)));
        assert_eq!(ring.step_at(1, 26.0), None);
        assert_eq!(ring.step_at(0, 29.5), Some((9, 4.5)));
    }
}
