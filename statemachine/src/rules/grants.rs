//! Stores which attached worker runs which attempt of a step, and lists the attempts that another worker has taken
//! over.

use rekindle_model::interactions::effects::Fate;
use rekindle_model::interactions::grants::{Destination, GrantChange, Stage};
use rekindle_model::journal::Event;
use rekindle_model::report::Record;
use rekindle_model::rollback::{AffectedStep, Change};
use rekindle_model::session::Session;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

pub(crate) fn apply(session: &mut Session, id: &str, change: &GrantChange) -> Option<()> {
    let grants = &mut session.placement.grants;
    match change {
        GrantChange::Give(grant) => drop(grants.insert(id.to_owned(), (**grant).clone())),
        GrantChange::Advance(stage) => grants.get_mut(id)?.stage = *stage,
        GrantChange::End => drop(grants.remove(id)),
        GrantChange::Void => {
            let grant = grants.remove(id)?;
            session.past.roles.get_mut(grant.role.index())?.journal.begun.remove_key(&grant.attempt.key, |_| true);
        }
    }
    // An emptied map keeps its node, which every waiting session would pay for.
    if grants.is_empty() {
        grants.clear();
    }
    Some(())
}

/// Notes the attempts whose outcomes no longer belong in the journal after this record.
pub(crate) fn follow(session: &mut Session, record: &Record) {
    let mut redirect = |role: RoleId, to: Destination| {
        for grant in session.placement.grants.values_mut().filter(|grant| grant.role == role) {
            grant.destination = grant.destination.max(to);
        }
    };
    match record {
        Record::Rollback(change) => {
            if let Change::Cut { rollback, .. } = &**change {
                rollback.cuts.iter().for_each(|cut| redirect(cut.role, Destination::Leftover));
            }
        }
        Record::Event { role, event: Event::Taken(taken) } if taken.hides_from.is_some() => {
            redirect(*role, Destination::Nowhere);
        }
        Record::Event { role, event: Event::Cancelled } => redirect(*role, Destination::Nowhere),
        _ => {}
    }
}

/// Adds the steps that a silent process may have performed besides the recorded run, unless they are listed already.
pub(crate) fn list_takeovers(session: &Session, listed: &mut Vec<AffectedStep>) {
    let lost = session.placement.grants.values().filter(|it| it.stage > Stage::Held && it.outlasts_takeover());
    for grant in lost.filter(|_| !Mutant::TakeoverNotListed.is_injected()) {
        let (role, key) = (grant.role, grant.attempt.step());
        if !listed.iter().any(|step| step.role == role && step.key == key) {
            let call = session.past.ledger().and_then(|it| it.effects_of(role)?.calls.get(key));
            let arguments = call.map_or_default(|call| call.shown.clone());
            let name = grant.attempt.name.clone();
            listed.push(AffectedStep {
                role,
                key: key.to_owned(),
                name,
                fate: Fate::Uncompensated,
                arguments,
                count: 0,
            });
        }
    }
}
