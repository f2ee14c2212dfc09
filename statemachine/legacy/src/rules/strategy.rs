//! Implements the restart strategies that ignore the protocol: a fixed set of roles starts over, and the others continue unchanged.
//!
//! A restarted role is in its machine's initial state, but its channels keep their counts: messages sent to it are lost
//! with its mailbox, messages from it stay sent, and new ones follow them. The other roles may therefore wait for lost
//! messages or receive unexpected ones, which is what these strategies exist to demonstrate.

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Machine, RoleId};
use rekindle_protocol::recovery::line::{Cause, Lost, RecoveryLine, RoleLine};
use rekindle_protocol::recovery::policy::{FailureKind, Mode};

use crate::recovery::{Gathering, Opening};
use crate::rules::context::RuleContext;
use crate::session::Session;
use crate::spec::Strategy;

/// The roles that start over, unless the strategy uses the recovery line. Needs the histories of all roles.
pub(super) fn start_over(ctx: &RuleContext<'_>, session: &Session, open: &Gathering) -> Option<RecoveryLine> {
    if follows_the_line(session.spec.strategy) {
        return None;
    }
    let machines = || ctx.image.role_ids().zip(&ctx.image.machines);
    let place = |(id, machine): (RoleId, &Machine)| open.positions.get(&id)?.at(machine, u64::MAX).ok();
    let places: Vec<Base> = machines().map(|role| place(role).unwrap_or_default()).collect();
    // The sends of a role whose agent is lost are known only from their receivers.
    let sent = |from: RoleId, to: RoleId| {
        let heard = places.get(to.index()).map_or(0, |place| place.received.get(from));
        places.get(from.index()).map_or(0, |place| place.sent.get(to)).max(heard)
    };
    let peers = || ctx.image.role_ids();
    let sent_by = |id: RoleId| peers().map(|to| (to, sent(id, to))).collect();
    let sent_to = |id: RoleId| peers().map(|from| (from, sent(from, id))).collect();
    let line = |((id, machine), place): ((RoleId, &Machine), &Base)| {
        let restarted = restarts(session.spec.strategy, &open.opening, id);
        let kind = FailureKind::Worker;
        RoleLine {
            position: Some(if restarted { 0 } else { place.position }),
            state: Some(if restarted { machine.initial } else { place.state.unwrap_or(machine.initial) }),
            restarted,
            base: if restarted { 0 } else { place.position },
            sent: if restarted { sent_by(id) } else { place.sent.clone() },
            received: if restarted { sent_to(id) } else { place.received.clone() },
            lost: Lost::default(),
            cause: if restarted { Cause::Failed { kind, mode: Mode::Restart } } else { Cause::NotConcerned },
        }
    };
    Some(RecoveryLine { roles: machines().zip(&places).map(line).collect(), in_transit: Vec::new() })
}

/// Whether recoveries end in a consistent cut of the protocol. Otherwise no recovery line or stable line can be
/// computed.
pub(super) fn follows_the_line(strategy: Strategy) -> bool {
    matches!(strategy, Strategy::Protocol | Strategy::AllForOne)
}

/// The history of a role that starts over: no events, but its channels keep their counts.
pub(super) fn fresh_history(line: &RoleLine) -> History {
    let base = Base { sent: line.sent.clone(), received: line.received.clone(), ..Base::default() };
    History { base, ..History::default() }
}

fn restarts(strategy: Strategy, opening: &Opening, id: RoleId) -> bool {
    if opening.widened.contains(&id) {
        return true;
    }
    match strategy {
        Strategy::RestForOne => opening.failed.iter().any(|failed| failed.role <= id),
        Strategy::Protocol | Strategy::OneForOne | Strategy::AllForOne => opening.has_failed(id),
    }
}
