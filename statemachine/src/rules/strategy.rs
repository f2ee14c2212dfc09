//! What is done without a protocol when a role fails: a fixed set of roles starts over, the others go on as they are.
//!
//! A role that starts over is at the start of its machine, and its channels go on: what was sent to it is lost with its mailbox,
//! what it sent stays sent, and what it sends now comes after that. So the others may wait for what is lost, or hear what they
//! do not expect. That is the point of the comparison.

use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Machine, RoleId};
use rekindle_protocol::recovery::line::{Cause, Lost, RecoveryLine, RoleLine};
use rekindle_protocol::recovery::policy::{FailureKind, Mode};

use crate::recovery::{Gathering, Opening};
use crate::rules::context::RuleContext;
use crate::session::Session;
use crate::spec::Strategy;

/// Who starts over, if the session does not go by the protocol. The histories are those of all roles.
pub(super) fn start_over(ctx: &RuleContext<'_>, session: &Session, open: &Gathering) -> Option<RecoveryLine> {
    if follows_the_line(session.spec.strategy) {
        return None;
    }
    let machines = || ctx.image.role_ids().zip(&ctx.image.machines);
    let place = |(id, machine): (RoleId, &Machine)| open.positions.get(&id)?.at(machine, u64::MAX).ok();
    let places: Vec<Base> = machines().map(|role| place(role).unwrap_or_default()).collect();
    // What was sent by a role whose agent is lost is known only of those who have received it.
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

/// Whether the cut after a recovery is one of the protocol. Otherwise nothing can be forgotten, and nothing be computed.
pub(super) fn follows_the_line(strategy: Strategy) -> bool {
    matches!(strategy, Strategy::Protocol | Strategy::AllForOne)
}

/// A role that starts over has done nothing, on channels that go on.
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
