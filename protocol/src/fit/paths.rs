//! The first condition for moving a session to a new protocol: each role's past moves are a path of its new state
//! machine.

use std::mem::discriminant;

use super::journals::{Journal, Move};
use super::{Misfit, MisfitKind, Renumbered, Step};
use crate::image::{Action, Direction};
use crate::mutants::Mutant;
use crate::network::{Cursor, Fallback, Network, PROMPT, Participant};

/// How many alternatives a misfit lists.
const MAX_EXPECTED: usize = 4;

/// Takes `cursor` along the journal's moves in the new machine.
pub(super) fn renumber(
    journal: &Journal<'_>,
    (new, machine): (&Network, &Participant),
    cursor: &mut Cursor,
) -> Result<Vec<Renumbered>, Misfit> {
    let misfit = |text: String| Misfit::new(machine, MisfitKind::Message, text);
    let mut steps: Vec<Renumbered> = Vec::with_capacity(journal.moves.len());
    for (step, done) in journal.past.steps.iter().zip(&journal.moves) {
        let before = cursor.clone();
        let mut discarded = Vec::new();
        for action in &done.actions {
            let transition = cursor.find(machine, action.direction, action.peer, &action.label);
            let is_same =
                |payload: &Vec<String>| *payload == action.payload || Mutant::FitIgnoresPayloads.is_injected();
            let Some(transition) = transition.filter(|it| is_same(&it.edge.action.payload)) else {
                let (did, expected) = (described(new, action, true), expected(new, machine, cursor));
                return Err(misfit(format!("has {did}, where the new protocol expects it to {expected}")));
            };
            discarded.extend(cursor.take(machine, transition));
        }
        let index = match step {
            Step::Sent { edge, .. } if Mutant::FitKeepsEdges.is_injected() => Some(usize::from(*edge)),
            Step::Sent { to, .. } => before.transitions_with(machine, *to).position(|it| {
                let action = &it.edge.action;
                action.direction == Direction::Send && done.actions.iter().any(|sent| sent.label == action.label)
            }),
            Step::Received { .. } => is_permutation(&discarded, &done.discarded).then_some(0),
            Step::Answered { label } => {
                let answers: Vec<&Action> =
                    before.answers_with(machine, label).iter().map(|it| &it.edge.action).collect();
                is_permutation(&answers, &done.actions).then_some(0)
            }
            Step::Taken { .. } => before
                .fallbacks(machine)
                .iter()
                .position(|fallback| is_same_branch(done, fallback, &before, (journal, machine), &steps)),
        };
        let Some(index) = index.and_then(|index| u16::try_from(index).ok()) else {
            let did = done.actions.first().map_or_default(|action| described(new, action, true));
            let place = if matches!(step, Step::Received { .. }) { "quorum" } else { "branch" };
            return Err(misfit(format!("has {did} in a {place} that the new protocol has changed")));
        };
        steps.push(Renumbered { before, index });
    }
    Ok(steps)
}

fn is_permutation<T: PartialEq>(one: &[T], other: &[T]) -> bool {
    one == other || one.len() == other.len() && one.iter().all(|it| other.contains(it))
}

/// Whether a new fallback has the effect of the one that was taken. A replay hides the round that the branch ended, so both must return
/// to the same point of the journal.
fn is_same_branch(
    done: &Move<'_>,
    new: &Fallback,
    before: &Cursor,
    (journal, machine): (&Journal<'_>, &Participant),
    earlier: &[Renumbered],
) -> bool {
    let Some(old) = done.fallback else { return false };
    let old_cursors = journal.moves[..=earlier.len()].iter().map(|it| &it.before);
    let new_cursors: Vec<&Cursor> = earlier.iter().map(|it| &it.before).chain([before]).collect();
    let round = old_cursors.zip(new_cursors).rfind(|(cursor, _)| cursor.node() == Some(old.to));
    discriminant(&old.trigger) == discriminant(&new.trigger)
        && is_permutation(&old.sends, &new.sends)
        && (journal.past.is_external
            || journal.machine.node(old.to).is_final() == machine.node(new.to).is_final()
                && round.is_none_or(|(_, cursor)| cursor.node() == Some(new.to)))
}

/// What a role must do next, as in "send `vet(Draft)` to `legal`".
pub(super) fn expected(network: &Network, machine: &Participant, cursor: &Cursor) -> String {
    let mut transitions = cursor.transitions(machine);
    let listed = transitions.by_ref().take(MAX_EXPECTED).map(|it| described(network, &it.edge.action, false));
    let mut listed: Vec<String> = listed.collect();
    listed.extend(Some(transitions.count()).filter(|more| *more > 0).map(|more| format!("one of {more} more")));
    if listed.is_empty() { "end".to_owned() } else { listed.join(" or ") }
}

pub(super) fn described(network: &Network, action: &Action, is_past: bool) -> String {
    let peer = network.role_name(action.peer);
    let message = format!("`{}({})`", action.label, action.payload.join(", "));
    match (action.direction, action.label == PROMPT, is_past) {
        (Direction::Send, true, true) => format!("begun to wait for `{peer}`"),
        (Direction::Send, true, false) => format!("wait for `{peer}`"),
        (Direction::Receive, true, true) => format!("been asked by `{peer}`"),
        (Direction::Receive, true, false) => format!("be asked by `{peer}`"),
        (Direction::Send, false, true) => format!("sent {message} to `{peer}`"),
        (Direction::Send, false, false) => format!("send {message} to `{peer}`"),
        (Direction::Receive, false, true) => format!("received {message} from `{peer}`"),
        (Direction::Receive, false, false) => format!("receive {message} from `{peer}`"),
    }
}
