//! Converts the rollbacks and fork plans of app sessions, with their affected steps, to the messages of the `Applications` service.

use rekindle_model::rollback::{AffectedStep, Arrow, Cut, Rollback};
use rekindle_protocol::image::RoleId;

use crate::v1;

/// The name of each role, and whether it is external.
pub type Roles<'a> = [(&'a str, bool)];

fn name(roles: &Roles<'_>, role: RoleId) -> String {
    roles.get(role.index()).map_or_default(|(name, _)| (*name).to_owned())
}

pub fn rollback(rollback: &Rollback, roles: &Roles<'_>) -> v1::AppRollback {
    let cut = |cut: &Cut| v1::AppCut {
        role: name(roles, cut.role),
        from_position: cut.from,
        to_position: cut.to,
        reason: cut.reason.describe(|role| name(roles, role)),
    };
    let arrow = |arrow: &Arrow| v1::AppRollbackMessage {
        sender: name(roles, arrow.from),
        receiver: name(roles, arrow.to),
        label: arrow.label.clone(),
        sent_position: arrow.sent,
        received_position: arrow.received,
        undone: arrow.is_undone,
    };
    let confirmed = rollback.terms.as_ref().map_or(&[][..], |terms| &terms.confirmed);
    let planned = |own: &AffectedStep| v1::AppAffectedStep {
        confirmed: confirmed.iter().any(|(role, key)| (*role, key) == (own.role, &own.key)),
        ..step(own, roles)
    };
    let spared = (0..).map(RoleId).zip(roles).filter(|(id, _)| rollback.cuts.iter().all(|cut| cut.role != *id));
    v1::AppRollback {
        time_ms: rollback.time.0,
        origin: rollback.origin.name().to_owned(),
        cause: rollback.cause.clone(),
        cuts: rollback.cuts.iter().map(cut).collect(),
        unaffected: spared.filter(|(_, (_, is_external))| !is_external).map(|(id, _)| name(roles, id)).collect(),
        steps: rollback.steps.iter().map(planned).collect(),
        messages: rollback.messages.iter().map(arrow).collect(),
        borrowed: Vec::new(),
    }
}

/// The plan of a fork. Each borrowed step comes with whether the original may still undo it.
pub fn fork(plan: &Rollback, borrowed: &[(AffectedStep, bool)], roles: &Roles<'_>) -> v1::AppRollback {
    let entry = |(borrowed, is_revocable): &(AffectedStep, bool)| v1::AppAffectedStep {
        fate: if *is_revocable { "revocable" } else { "borrowed" }.to_owned(),
        ..step(borrowed, roles)
    };
    v1::AppRollback { borrowed: borrowed.iter().map(entry).collect(), ..rollback(plan, roles) }
}

pub fn step(step: &AffectedStep, roles: &Roles<'_>) -> v1::AppAffectedStep {
    v1::AppAffectedStep {
        role: name(roles, step.role),
        key: step.key.clone(),
        name: step.name.clone(),
        fate: step.fate.name().to_owned(),
        arguments: step.arguments.clone(),
        confirmed: false,
        count: step.count,
    }
}
