//! Holds all roles of a session at checkpoints in the same loop iteration, where the session can change the sizes of its role families or
//! move to another revision of the app.
//!
//! While a change is pending, every role is asked for a checkpoint and is held when it saves one at the head of a loop. A role that is
//! held in an earlier round than its peers continues to its next checkpoint. So the roles meet in one round, with no message in transit.
//!
//! One record then makes the change.

use std::collections::BTreeSet;

use rekindle_model::report::Release;
use rekindle_model::session::Reshape;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, Participant};

use super::external;
use crate::channels::{Channels, receives};
use crate::journal::{Env, Reporter};
use crate::supervisor::checkpoints::commits;
use crate::supervisor::{Candidate, Lifecycle, Slot, Stores, coded_roles};

/// Holds the roles whose round the runtime has just ended, instead of restarting them.
///
/// A role that fails in every round restarts from the same checkpoint each time, and saves no other. A role on which others rely is
/// not held, because they could not reach the border while it is down.
pub(super) fn hold_instead_of_restarts(slots: &mut [Slot], env: &Env) {
    if env.borders.is_empty() {
        return;
    }
    let providers: BTreeSet<RoleId> = coded_roles(slots).flat_map(|role| &role.providers).copied().collect();
    for slot in slots.iter_mut().filter(|slot| !providers.contains(&slot.track.role)) {
        hold_instead_of_restart(slot, env);
    }
}

fn hold_instead_of_restart(slot: &mut Slot, env: &Env) {
    let is_at_border = env.borders.iter().any(|border| stands_at(slot, slot.track.machine(&env.network), border));
    let Slot { track, candidate, role: Some(role), .. } = slot else { return };
    let position = Some(track.progress.position);
    let restarts = matches!(role.lifecycle, Lifecycle::Absent(_)) && !role.is_dormant();
    if is_at_border && restarts && role.held_at != position && track.has_only_hidden_rounds() {
        (role.held_at, role.instance.held) = (position, true);
        let checkpoint = track.checkpoint(track.saved().cloned().unwrap_or_default());
        *candidate = Some(Candidate::new(checkpoint, None, env.now));
    }
}

/// Releases the held roles that lag behind the others, or all held roles if no change is pending. Returns whether there were any.
pub(super) fn release_laggards(slots: &mut [Slot], env: &Env, stores: &Stores) -> bool {
    let network = &*env.network;
    if !slots.iter().any(Slot::is_held) || (env.borders.is_empty() && stores.checkpointer.is_leaving) {
        return false;
    }
    let mut behind = vec![env.borders.is_empty(); slots.len()];
    for slot in slots.iter() {
        for (to, sent) in slot.track.progress.sent.iter() {
            behind[to.index()] |= sent > slots[to.index()].track.progress.received.get(slot.track.role);
        }
        for (from, received) in slot.track.progress.received.iter() {
            behind[from.index()] |= received > slots[from.index()].track.progress.sent.get(slot.track.role);
        }
        let needs_no_checkpoint =
            |border| env.reshape.as_ref().is_some_and(|it| needs_no_checkpoint(slot, network, it, border));
        if let Some(role) = slot
            .role
            .as_ref()
            .filter(|_| !slot.is_held() && !env.borders.iter().map(String::as_str).any(needs_no_checkpoint))
        {
            // A role that waits for a busy member of a pool needs nothing from the free ones.
            let awaited = receives::awaited(&slot.track, &role.instance.receives, network);
            let busy = stores.channels.drain.busy(&slot.track, env, &awaited);
            for peer in if busy.is_empty() { awaited } else { busy } {
                behind[peer.index()] |= stores.channels.receivable(&slot.track, network, peer).is_none();
            }
        }
        // Its checkpoint cannot be committed, so holding it would block the session permanently.
        behind[slot.track.role.index()] |= slot.candidate.as_ref().is_some_and(|it| it.is_stuck(env.now));
    }
    let held = slots.iter_mut().zip(behind).filter(|(slot, behind)| *behind && slot.is_held());
    held.filter_map(|(slot, _)| slot.role.as_mut()).map(|role| role.instance.held = false).count() > 0
}

/// Suspends the draining of a pool if it has stopped every role, because one lane depends on another. Returns whether it did.
pub(super) fn suspend_stuck_drain(slots: &[Slot], env: &Env, reporter: &mut Reporter, channels: &mut Channels) -> bool {
    let is_stopped = |slot: &Slot| match &slot.role {
        Some(role) => slot.is_held() || (role.is_blocked() && role.instance.sleeps.is_empty()),
        None => !external::awaits_signal(&slot.track, &env.network),
    };
    if env.borders.is_empty() || !slots.iter().all(is_stopped) {
        return false;
    }
    let is_waiting = |slot: &&Slot| {
        let role = slot.role.as_ref().filter(|_| !slot.is_held());
        let awaited = role.map_or_default(|role| receives::awaited(&slot.track, &role.instance.receives, &env.network));
        !channels.drain.busy(&slot.track, env, &awaited).is_empty()
    };
    let Some(slot) = slots.iter().find(is_waiting) else { return false };
    channels.drain.suspend(slot.track.role, env, reporter);
    true
}

/// The record that applies the change, once all roles are at the same border and their checkpoints are queued for the log.
pub(super) fn complete(slots: &mut [Slot], env: &Env, stores: &mut Stores) -> Option<Release> {
    let network = &*env.network;
    let reshape = env.reshape.clone()?;
    let result_role = env.spec.result_role_in(network);
    let all_at = |border: &&String| slots.iter().all(|slot| is_at(slot, network, &reshape, (border, result_role)));
    let border = env.borders.iter().find(all_at)?.clone();
    let is_delivered = |slot: &Slot| {
        let (own, progress) = (slot.track.role, &slot.track.progress);
        let of = |peer: RoleId| Some(&slots[peer.index()].track.progress).filter(|it| !it.down);
        progress.sent.iter().all(|(to, sent)| of(to).is_none_or(|it| it.received.get(own) == sent))
            && progress.received.iter().all(|(from, count)| of(from).is_none_or(|it| it.sent.get(own) == count))
    };
    let is_saving = |slot: &Slot| slot.is_held() && (slot.candidate.is_some() || !slot.track.tentative().is_empty());
    if !slots.iter().all(|slot| slot.track.progress.down || (is_delivered(slot) && !is_saving(slot))) {
        return None;
    }
    for slot in slots.iter_mut().filter(|slot| !is_unchanged(slot, network, &reshape)) {
        // The journal of a role that has returned does not fit its new machine.
        let Some(returned) = slot.track.returned().cloned() else { continue };
        slot.track.rewind();
        let checkpoint = if slot.track.describes_undo() { slot.track.final_checkpoint() } else { returned };
        commits::commit_now(&mut slot.track, checkpoint, stores);
    }
    let mut leaving = Vec::new();
    for slot in slots
        .iter_mut()
        .filter(|slot| slot.track.len() > 0 && !slot.track.progress.down && !is_unchanged(slot, network, &reshape))
    {
        if needs_no_checkpoint(slot, network, &reshape, &border) {
            stores.channels.store_sent(slot.track.role, &slot.track.progress, &mut stores.reporter);
            leaving.push((slot.track.role, slot.track.progress.clone()));
            continue;
        }
        // Roles that are not held: an external one, which has no state, or one that has returned.
        slot.track.progress.down = slot.role.is_some();
        commits::commit_stateless(&mut slot.track, stores);
    }
    Some(Release::Reshaped { number: reshape.number, border, leaving })
}

fn is_unchanged(slot: &Slot, network: &Network, reshape: &Reshape) -> bool {
    reshape.network.roles.get(slot.track.role.index()) == Some(slot.track.machine(network))
}

fn stands_at(slot: &Slot, machine: &Participant, border: &str) -> bool {
    slot.track.recorded().is_none() && slot.track.progress.cursor.head(machine) == machine.loops.get(border).copied()
}

fn is_at(slot: &Slot, network: &Network, reshape: &Reshape, (border, result_role): (&str, RoleId)) -> bool {
    let can_change = || match &slot.role {
        None => true,
        Some(role) if role.is_dormant() && slot.track.len() == 0 => true,
        Some(role) if role.has_returned() => {
            is_unchanged(slot, network, reshape)
                || (role.lifecycle == Lifecycle::Finished && slot.track.role != result_role)
        }
        Some(_) => slot.is_held() || needs_no_checkpoint(slot, network, reshape, border),
    };
    if slot.track.returned().is_some() {
        // One checkpoint cannot hold both its result and its compensations.
        return is_unchanged(slot, network, reshape)
            || slot.track.role != result_role
            || !slot.track.has_compensations();
    }
    slot.track.progress.down || (stands_at(slot, slot.track.machine(network), border) && can_change())
}

fn is_removed(slot: &Slot, reshape: &Reshape, border: &str) -> bool {
    reshape.network.roles.get(slot.track.role.index()).is_some_and(|new| !new.loops.contains_key(border))
}

/// Whether a role needs no checkpoint: the change removes it, or leaves its machine as it is while it may wait for many rounds.
fn needs_no_checkpoint(slot: &Slot, network: &Network, reshape: &Reshape, border: &str) -> bool {
    let machine = slot.track.machine(network);
    let waits = slot.role.as_ref().is_some_and(|role| role.instance.only_receives())
        && slot.track.progress.cursor.node().is_some();
    let Some(&head) = machine.loops.get(border).filter(|_| waits && stands_at(slot, machine, border)) else {
        return false;
    };
    let node = machine.node(head);
    let mut next = node.edges.iter().map(|edge| edge.to).chain(node.forks.iter().map(|fork| fork.join));
    let is_rarely_needed = machine.on_demand || !next.any(|next| machine.reaches(next, head, None));
    is_removed(slot, reshape, border) || (is_rarely_needed && is_unchanged(slot, network, reshape))
}
