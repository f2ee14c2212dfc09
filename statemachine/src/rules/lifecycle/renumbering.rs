//! Rewrites the role ids in a session that has not run yet, when it moves to another protocol or to other family sizes.
//!
//! The patterns name every field, so that a new one has to be considered here. An ignored field names no role, or is empty until an agent
//! has the session.

use rekindle_model::interactions::inbox::Signals;
use rekindle_model::reply::Refusal;
use rekindle_model::rollback::Rollbacks;
use rekindle_model::session::Session;
use rekindle_model::session::activity::Activity;
use rekindle_model::session::past::Past;
use rekindle_model::session::placement::{Placement, Relocations};
use rekindle_model::session::timeline::Entry;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

pub(super) fn renumbered(session: &Session, old: &Network, new: &Network) -> Result<Session, Refusal> {
    let successor = |role: RoleId| new.role(&old.roles.get(role.index())?.name);
    let require = |role: RoleId, what: &str| {
        successor(role).ok_or_else(|| {
            let name = old.roles.get(role.index()).map_or("", |role| &role.name);
            Refusal::Invalid(format!(
                "session `{}` has {what} for role `{name}`, which it would lose\nhint: keep that role, or start another session",
                session.id
            ))
        })
    };
    let mut renumbered = session.clone();
    let Session {
        signals,
        placement,
        past: Past { rollbacks, activity, input: _, roles: _, earlier: _ },
        id: _,
        generation: _,
        revision: _,
        workflow: _,
        network: _,
        reshape: _,
        seed: _,
        stable_keys: _,
        has_unchecked_past: _,
        labels: _,
        label_origins: _,
        provenance: _,
        apps: _,
        lifecycle: _,
        steps: _,
        timers: _,
        children: _,
        outgoing_signals: _,
        flow: _,
        traces: _,
        version: _,
        bytes: _,
        spilled_bytes: _,
        binding: _,
    } = &mut renumbered;
    let Signals { buffered, count: _, inbox: _, successor: _ } = signals;
    for signal in buffered {
        signal.role = require(signal.role, &format!("a signal `{}`", signal.name()))?;
    }
    if let Some(rollbacks) = rollbacks {
        let Rollbacks {
            request,
            refusal: _,
            count: _,
            effects: _,
            accepts_divergence: _,
            inherited: _,
            unrecorded: _,
            held: _,
            replies: _,
            displaced_outputs: _,
            staged: _,
            is_staging: _,
            history: _,
            ranks: _,
            reports: _,
            resolutions: _,
            answers: _,
            failure: _,
            is_rehearsal: _,
            imported_answers: _,
            discrepancies: _,
            originals: _,
            revocable: _,
            forks: _,
        } = rollbacks.unpacked_mut();
        if let Some(target) = request.as_mut().and_then(|rewind| rewind.target.as_mut()) {
            target.role = require(target.role, "a pending rewind")?;
        }
    }
    renumber_placement(placement, successor);
    renumber_activity(activity, successor);
    Ok(renumbered)
}

fn renumber_placement(placement: &mut Placement, successor: impl Fn(RoleId) -> Option<RoleId>) {
    let Placement {
        relocations,
        epoch: _,
        sequence: _,
        level: _,
        evicted: _,
        epoch_after_loss: _,
        layout: _,
        grants: _,
        checkpoint: _,
        awaited: _,
    } = placement;
    if let Some(Relocations { destinations, restarts: _ }) = relocations.as_deref_mut() {
        let old = std::mem::take(destinations).into_iter();
        destinations.extend(old.filter_map(|(role, agent)| Some((successor(role)?, agent))));
    }
}

fn renumber_activity(activity: &mut Activity, successor: impl Fn(RoleId) -> Option<RoleId>) {
    let Activity {
        log,
        timeline,
        past_steps: _,
        reruns: _,
        branches: _,
        recoveries: _,
        recovered: _,
        deaths: _,
        rests: _,
    } = activity;
    log.roles_mut().for_each(|role| *role = successor(*role).unwrap_or(RoleId(0)));
    let old = std::mem::take(timeline);
    timeline.omit(old.omitted());
    for entry in old.entries() {
        match successor(entry.role) {
            Some(role) => timeline.push(&Entry { role, ..entry }),
            None => timeline.omit(1),
        }
    }
}
