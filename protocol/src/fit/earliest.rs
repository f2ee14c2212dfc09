//! Computes a session's earliest position, for the check that it can move to a new protocol: its roles' states and undelivered messages at
//! the first consistent cut that includes every checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use super::journals::{Journal, Journals};
use super::search::{Channel, Position};
use super::{Misfit, MisfitKind, RoleFit, actions};
use crate::counts::Counts;
use crate::image::{Direction, RoleId};
use crate::network::{Network, Participant};

/// A role's part of a cut.
struct Prefix {
    moves: usize,
    sent: Counts,
    received: Counts,
}

/// The earliest position in terms of the new protocol.
pub(super) fn position<'a>(journals: &Journals<'a>, new: &Network, fits: &[RoleFit]) -> Result<Position<'a>, Misfit> {
    let cut = cut(&journals.roles);
    let cursor = |(role, (fit, machine)): (usize, (&RoleFit, &Participant))| {
        let step = cut.get(role).and_then(|prefix| fit.steps.get(prefix.moves));
        step.map_or(&fit.end, |step| &step.before).normalized(machine)
    };
    let cursors = fits.iter().zip(&new.roles).enumerate().map(cursor).collect();
    let has_crashed = |journal: &&Journal<'_>| journal.has_crashed() && !new.roles[journal.role.index()].is_retired();
    let crashed: BTreeSet<RoleId> = journals.roles.iter().filter(has_crashed).map(|journal| journal.role).collect();

    let mut pairs = BTreeSet::new();
    for (journal, prefix) in journals.roles.iter().zip(&cut) {
        pairs.extend(prefix.sent.iter().map(|(to, _)| (journal.role, to)));
        pairs.extend(prefix.received.iter().map(|(from, _)| (from, journal.role)));
    }
    let takes_part = |role: RoleId| journals.roles.get(role.index()).is_some_and(|it| !it.machine.is_retired());
    pairs.retain(|(from, to)| takes_part(*from) && takes_part(*to) && !crashed.contains(to));
    let mut channels = BTreeMap::new();
    for (from, to) in pairs {
        let (sent, received) = (cut[from.index()].sent.get(to), cut[to.index()].received.get(from));
        let labels = (received..sent).map(|before| undelivered(journals, new, (from, to, before + 1)));
        let channel = Channel { queue: labels.collect::<Result<_, _>>()?, discards: received.saturating_sub(sent) };
        if channel != Channel::default() {
            channels.insert((from, to), channel);
        }
    }
    Ok(Position { cursors, channels, crashed })
}

/// Advances each role from its checkpoint until it has sent what its peers have received. A quorum also counts the messages that it has
/// discarded, which may not have been sent yet.
fn cut(journals: &[Journal<'_>]) -> Vec<Prefix> {
    let start = |journal: &Journal<'_>| {
        let (sent, received) = journal.past.counts();
        Prefix { moves: 0, sent, received }
    };
    let mut cut: Vec<Prefix> = journals.iter().map(start).collect();
    let mut open: BTreeSet<RoleId> = journals.iter().map(|journal| journal.role).collect();
    while let Some(to) = open.pop_first() {
        for (from, received) in cut[to.index()].received.clone().iter() {
            let Some((sender, prefix)) = journals.get(from.index()).zip(cut.get_mut(from.index())) else { continue };
            while prefix.sent.get(to) < received.min(sender.sent.get(to)) {
                let done = &sender.moves[prefix.moves];
                for action in done.sends() {
                    prefix.sent.add(action.peer);
                }
                for peer in done.consumed() {
                    prefix.received.add(peer);
                }
                prefix.moves += 1;
                open.insert(from);
            }
        }
    }
    cut
}

/// The label of a message in transit. Its payload type is not recorded, so the label must have the same types in both protocols.
fn undelivered<'a>(journals: &Journals<'a>, new: &Network, key: (RoleId, RoleId, u64)) -> Result<&'a str, Misfit> {
    let (from, to, _) = key;
    let (old, sender) = (journals.roles[from.index()].machine, &new.roles[from.index()]);
    let receiver = new.role_name(to);
    let Some(&label) = journals.labels.get(&key) else {
        return Err(Misfit::new(
            sender,
            MisfitKind::Journal,
            format!("has sent `{receiver}` a message that is not stored"),
        ));
    };
    let types = |role: &Participant| -> BTreeSet<Vec<String>> {
        let sends = actions(role).filter(|it| it.direction == Direction::Send && it.peer == to && it.label == label);
        sends.map(|action| action.payload.clone()).collect()
    };
    if types(old) != types(sender) {
        let text = format!("has sent `{label}` to `{receiver}`, a message that the new protocol has changed");
        return Err(Misfit::new(sender, MisfitKind::Message, text));
    }
    Ok(label)
}
