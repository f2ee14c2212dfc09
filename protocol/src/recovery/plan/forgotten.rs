//! For `protocol plan`: infers the state in which a role's history begins if its first events are omitted.
//!
//! The input does not give the state, so this picks one that exactly that many events can reach, and from which the
//! known events are possible. If several qualify, they all give the same result.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::image::{Image, Machine, StateId};
use crate::recovery::plan::events::{edge, parts};

/// Maximum number of states visited to find those that an exact number of events reaches. Beyond it, all reachable states qualify.
const MAX_VISITS: usize = 1_000_000;

/// The state after `forgotten` events that allows the longest prefix of `events`, preferring a border. `None` if the
/// machine cannot perform that many events.
pub(super) fn beginning(image: &Image, machine: &Machine, forgotten: u64, events: &[String]) -> Option<StateId> {
    let starts = reached(machine, forgotten);
    let first =
        |starts: &mut dyn Iterator<Item = StateId>| starts.min_by_key(|start| (!machine.is_border(*start), *start));
    // Maps each state reached to the start state of its path.
    let mut ways: BTreeMap<StateId, StateId> = starts.iter().map(|&start| (start, start)).collect();
    for text in events {
        let event = parts(text).and_then(|(direction, peer, label)| Some((direction, image.role(peer)?, label)));
        let Some((direction, peer, label)) = event else { break };
        let mut next: BTreeMap<StateId, StateId> = BTreeMap::new();
        for (&state, &start) in &ways {
            if let Some((_, edge)) = machine.state(state).and_then(|state| edge(state, direction, peer, label)) {
                let known = next.entry(edge.to).or_insert(start);
                *known = first(&mut [*known, start].into_iter())?;
            }
        }
        if next.is_empty() {
            break;
        }
        ways = next;
    }
    first(&mut ways.into_values())
}

/// The states that exactly `events` events can reach. These sets are eventually periodic, so the number may be large.
fn reached(machine: &Machine, events: u64) -> BTreeSet<StateId> {
    let mut states = BTreeSet::from([machine.initial]);
    let mut known: HashMap<BTreeSet<StateId>, u64> = HashMap::new();
    let (mut done, mut visits) = (0, 0);
    while done < events {
        if let Some(before) = known.insert(states.clone(), done) {
            let period = done - before;
            done = events - (events - done) % period;
            known.clear();
            if done == events {
                break;
            }
        }
        visits += states.len();
        if visits > MAX_VISITS {
            return (0u32..).zip(&machine.states).map(|(state, _)| StateId(state)).collect();
        }
        let after = states.iter().filter_map(|state| machine.state(*state)).flat_map(|state| &state.edges);
        states = after.map(|edge| edge.to).collect();
        done += 1;
    }
    states
}
