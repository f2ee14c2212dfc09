//! Records the leader's assignment of a session to its home agent and, with `spread`, of its roles to other agents. Ends the latter
//! assignments when an agent loses its lease or the session leaves its home agent.

pub(crate) mod bindings;
pub(crate) mod floors;
pub mod relocation;

use std::collections::BTreeSet;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::cluster::leases::{Host, Leases};
use rekindle_model::command::Place;
use rekindle_model::effect::Effect;
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::SessionHead;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::placement::{Delegation, DelegationId, Layout, Seat, Stage, seats};

use super::context::ApplyContext;

/// Ends all delegations, once the home agent has stopped every role.
pub(crate) fn end_delegations(session: &mut SessionHead, effects: &mut Vec<Effect>) {
    direct_delegates(session, effects);
    session.placement.layout = None;
}

pub(crate) fn direct_delegates(session: &SessionHead, effects: &mut Vec<Effect>) {
    effects.extend(session.placement.delegations().iter().map(|delegation| delegation.direct(session.generation)));
}

/// Ends the delegations whose agents have lost their leases. If the home agent was lost, closes those that cannot outlive it.
pub(crate) fn follow_leases(
    session: &mut SessionHead,
    spec: &RevisionSpec,
    leases: Leases<'_>,
    effects: &mut Vec<Effect>,
) {
    let has_no_home = session.host().is_none();
    let survives =
        session.lifecycle.phase == Phase::Ready && session.placement.rules().extensions && spec.survives_its_home();
    let Some(layout) = &mut session.placement.layout else { return };
    for delegation in &mut layout.delegations {
        if !leases.holds_lease(&delegation.share.host) {
            delegation.stage = Stage::Ended;
        } else if has_no_home && !(survives && delegation.stage == Stage::Open) {
            effects.push(delegation.close(session.generation));
        }
    }
    if session.placement.remove_ended(has_no_home) {
        session.notify(effects);
    }
}

/// Stops the workers that wait for a new home agent, because the session will not resume from their state.
pub(crate) fn dismiss_survivors(session: &mut SessionHead, effects: &mut Vec<Effect>) {
    let has_no_home = session.host().is_none();
    let delegations =
        session.placement.layout.iter_mut().filter(|_| has_no_home).flat_map(|layout| &mut layout.delegations);
    effects.extend(delegations.filter(|it| it.stage == Stage::Open).map(|it| it.close(session.generation)));
}

pub(crate) fn place(context: &mut ApplyContext<'_>, place: &Place) -> Result<Reply, Refusal> {
    let session = context.state.session(place.session).filter(|it| it.begin_by().is_none_or(|time| context.now < time));
    let session = session.ok_or(Refusal::Stale)?;
    let spec = context.state.spec_of(session);
    let accepts = |host| context.leases.accepts(host, &session.id);
    let is_new = session.lifecycle.phase == Phase::Ready && !session.placement.awaits_delegates();
    let (mut unplaced, is_home): (BTreeSet<Seat>, _) = if is_new {
        let has_capacity = context.index.load(&place.home) < limits::SESSIONS_PER_AGENT;
        let all = seats(spec, session.network(spec)).map(|(seat, _)| seat);
        (all.filter(|seat| session.host_of(*seat).is_none()).collect(), accepts(&place.home) && has_capacity)
    } else {
        (session.placement.unplaced().collect(), session.host() == Some(&place.home))
    };
    let is_valid = place.shares.iter().all(|share| {
        accepts(&share.host)
            && session.placement.may_delegate_to(&share.host)
            && share.seats.iter().all(|it| unplaced.remove(it))
    });
    if !is_home || !is_valid || (session.placement.epoch, session.revision) != place.planned_for {
        return Err(Refusal::Stale);
    }
    let (entry, level) = (context.entry, context.level);
    context.change(place.session, |session, _, effects| {
        if is_new {
            assign(session, &place.home, level);
        }
        let mut delegations = session.placement.layout.take().map_or_default(|layout| layout.delegations);
        for share in place.shares.iter().filter(|share| share.host != place.home) {
            match delegations.iter_mut().find(|delegation| delegation.share.host == share.host) {
                Some(delegation) => delegation.share.seats.extend(&share.seats),
                None => delegations.push(Delegation { share: share.clone(), entry, stage: Stage::Open }),
            }
        }
        session.placement.layout =
            Some(Box::new(Layout { delegations, unplaced })).filter(|it| **it != Layout::default());
        direct_delegates(session, effects);
        session.notify(effects);
        Reply::Done
    })
}

pub(crate) fn advance(context: &mut ApplyContext<'_>, id: &DelegationId, stage: Stage) -> Result<Reply, Refusal> {
    let session = context.state.session(id.session).ok_or(Refusal::Stale)?;
    let is_behind = |delegation: &Delegation| delegation.id(id.session) == *id && delegation.stage < stage;
    let at = session.placement.delegations().iter().position(is_behind).ok_or(Refusal::Stale)?;
    context.change_head(id.session, |session, _, effects| {
        let has_no_home = session.host().is_none();
        if let Some(delegation) = session.placement.layout.as_mut().and_then(|layout| layout.delegations.get_mut(at)) {
            delegation.stage = stage;
            // Without a home agent, nothing would move the roles away, so close the delegation at once.
            let closes = has_no_home && stage < Stage::Ended;
            effects.push(if closes { delegation.close(id.session) } else { delegation.direct(id.session) });
        }
        session.placement.remove_ended(has_no_home);
        session.notify(effects);
        Reply::Done
    })
}

/// Begins a new epoch on an agent.
pub(crate) fn assign(session: &mut SessionHead, host: &Host, level: Level) {
    session.placement.epoch.0 += 1;
    (session.lifecycle.phase, session.placement.sequence) = (Phase::Running(host.clone()), 0);
    session.placement.relocations = None;
    if level.has(Feature::Extensions) {
        session.unstage_rollbacks();
        session.placement.level = level;
    }
}
