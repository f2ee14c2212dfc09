//! A role's released outputs are never retracted, have no gaps, and in the end match exactly what the role did: no
//! duplicates, nothing that was undone, and nothing missing.

use std::collections::BTreeSet;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::events::SessionEventKind;
use rekindle_statemachine::session::Session;

use super::broken;
use crate::sim::truth::{GroundTruth, RoleEvent};

/// One in this many messages of each channel is emitted as an output.
const OUTPUT_ONE_IN: u32 = 4;

/// Each role's released outputs.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    released: Vec<Vec<u64>>,
    /// Role and position of each process that started without a state.
    fresh_starts: BTreeSet<(RoleId, usize)>,
}

/// The output that a role emits after an event, if any.
pub(crate) fn after(deed: &RoleEvent) -> Option<u64> {
    let gives = deed.direction == Direction::Receive && deed.payload.index % OUTPUT_ONE_IN == 1;
    gives.then(|| deed.payload.number())
}

fn ended_badly(session: &Session, id: RoleId) -> bool {
    let badly = |kind: &SessionEventKind| matches!(kind, SessionEventKind::UncleanExit { role, .. } if *role == id);
    session.events.iter().any(|event| badly(&event.kind))
}

impl Outputs {
    /// Checks and records newly released outputs.
    pub(crate) fn check(&mut self, session: &Session) {
        self.released.resize(session.roles.len(), Vec::new());
        for (role, seen) in session.roles.iter().zip(&mut self.released) {
            for (number, data) in role.outputs(seen.len() as u64) {
                if number != seen.len() as u64 + 1 {
                    broken("outputs", format!("output {number} is released after {}", seen.len()));
                }
                seen.push(serde_json::from_slice(data).expect("a number"));
            }
        }
    }

    /// Records that a process of a stateless role starts at `position`.
    pub(crate) fn starts_without_state(&mut self, role: RoleId, position: usize) {
        self.fresh_starts.insert((role, position));
    }

    /// Checks the outputs of a completed session.
    ///
    /// The manual names two cases in which an output is never emitted, both after a worker died between an event and
    /// that output: the next process starts right after the event without a state, or the event was the role's last and
    /// any exit status is accepted.
    pub(crate) fn check_all(&self, session: &Session, truth: &GroundTruth, gives: impl Fn(RoleId) -> bool) {
        for ((id, role), seen) in session.numbered_roles().zip(&self.released).filter(|((id, _), _)| gives(*id)) {
            let released: Vec<u64> =
                role.outputs(0).map(|(_, data)| serde_json::from_slice(data).expect("a number")).collect();
            if !seen.ends_with(&released) {
                broken("outputs", format!("{id:?} has emitted {released:?}, but {seen:?} was released before"));
            }
            let deeds = truth.deeds(id);
            let may_miss = |position| {
                self.fresh_starts.contains(&(id, position)) || (position == deeds.len() && ended_badly(session, id))
            };
            let due: Vec<(usize, u64)> =
                (1..).zip(deeds).filter_map(|(position, deed)| Some((position, after(deed)?))).collect();
            // Match the expected outputs against the released ones. `matched` holds each possible length of the matched
            // prefix; there may be several, because values repeat.
            let mut matched = BTreeSet::from([0]);
            for &(position, output) in &due {
                let emitted = matched.iter().filter(|count| seen.get(**count) == Some(&output)).map(|count| count + 1);
                let missed = matched.iter().copied().filter(|_| may_miss(position));
                matched = emitted.chain(missed).collect();
            }
            if !matched.contains(&seen.len()) {
                broken("outputs", format!("{id:?} has emitted {seen:?}; expected {due:?}"));
            }
        }
    }
}
