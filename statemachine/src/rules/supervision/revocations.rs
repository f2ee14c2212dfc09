//! Pauses an unfinished fork when the session that it was copied from compensates a step whose result the fork still uses. The step is
//! listed among the fork's orphaned steps.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Command;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::interactions::effects::Fate;
use rekindle_model::interactions::ledger::split_id;
use rekindle_model::journal::{Event, Verdict};
use rekindle_model::report::{Record, Report};
use rekindle_model::rollback::{AffectedStep, Change, Rollbacks};
use rekindle_model::session::Session;
use rekindle_protocol::image::RoleId;
use rekindle_state::tables::Apps;

use crate::rules::context::ApplyContext;
use crate::rules::lifecycle::holds;

/// The key of a stopping session's compensation is this, followed by the key of its step.
const UNDO_KEY: &str = "undo/";

fn rollbacks_of<'a>(context: &'a ApplyContext<'_>, generation: Generation) -> Option<&'a Rollbacks> {
    context.state.loaded(generation)?.past.ledger()
}

/// The other sessions whose ledgers a command may change: the originals of a new fork, or the forks of a session that compensates a step.
pub(crate) fn concerned(apps: &Apps, command: &Command) -> Vec<Generation> {
    match command {
        Command::Operate(_, command) => concerned(apps, command),
        Command::Restore(restore) if restore.saved.starts_fork => {
            restore.saved.rollbacks.iter().flat_map(|it| &it.originals).map(|it| it.generation).collect()
        }
        Command::Report(report) if report.records.iter().any(|record| !undone_by(record).is_empty()) => {
            let ledger = apps.loaded(report.session).and_then(|session| session.past.ledger());
            ledger.map_or_default(|it| it.forks.clone())
        }
        _ => Vec::new(),
    }
}

/// Makes a new fork known to its unfinished originals.
pub(crate) fn register(context: &mut ApplyContext<'_>, fork: Generation) {
    let Some(own) = rollbacks_of(context, fork).filter(|it| !it.revocable.is_empty()) else { return };
    // An original that has finished compensates nothing more.
    let originals: Vec<Generation> =
        own.originals.iter().map(|it| it.generation).filter(|it| context.state.loaded(*it).is_some()).collect();
    for original in originals {
        let mut forks = rollbacks_of(context, original).map_or_default(|it| it.forks.clone());
        forks.retain(|it| context.state.session(*it).is_some());
        forks.push(fork);
        drop(context.change(original, |session, _, _| session.rollbacks_mut().forks = forks));
    }
}

/// Passes the compensations in a report on to the session's forks.
pub(crate) fn follow(context: &mut ApplyContext<'_>, report: &Report) {
    let Some(own) = rollbacks_of(context, report.session).filter(|it| !it.forks.is_empty()) else { return };
    let mut undone: BTreeSet<(RoleId, &str)> = report.records.iter().flat_map(undone_by).collect();
    // A fork skips the compensations of the steps that it has borrowed itself.
    undone.retain(|(role, key)| !own.revocable.iter().any(|it| it.role == *role && it.key == *key));
    let is_its = |fork: &Generation| {
        rollbacks_of(context, *fork).is_some_and(|it| it.originals.iter().any(|it| it.generation == report.session))
    };
    let forks: Vec<Generation> = own.forks.iter().copied().filter(|fork| !undone.is_empty() && is_its(fork)).collect();
    let now = context.now;
    for fork in forks {
        if let Ok(Some(problem)) = context.change(fork, |session, _, _| revoke(session, &undone, now))
            && context.level.has(Feature::Holds)
        {
            let hint =
                "fork the original again, which repeats the step, or resume this fork to continue without its effect";
            drop(holds::pause(context, fork, format!("{problem}\nhint: {hint}")));
        }
    }
}

fn undone_by(record: &Record) -> Vec<(RoleId, &str)> {
    match record {
        // A stopping session also compensates the steps in its checkpoints.
        Record::Event { role, event: Event::Step(outcome) } if outcome.verdict == Verdict::Ok => {
            outcome.attempt.step().strip_prefix(UNDO_KEY).map_or_default(|key| vec![(*role, key), (*role, "")])
        }
        Record::Rollback(change) => match &**change {
            Change::Forget { role, key } => vec![(*role, split_id(key).1)],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Lists the borrowed steps that are undone, and describes the first.
fn revoke(fork: &mut Session, undone: &BTreeSet<(RoleId, &str)>, now: EntryTime) -> Option<String> {
    if fork.lifecycle.stop.is_some() {
        return None;
    }
    let mut first = None;
    let is_undone = |step: &mut AffectedStep| undone.contains(&(step.role, step.key.as_str()));
    let revoked: Vec<AffectedStep> = fork.rollbacks_mut().revocable.extract_if(.., is_undone).collect();
    for step in revoked {
        let name = if step.key.is_empty() { "(before its checkpoint)".to_owned() } else { step.name };
        let text = format!("the fork has borrowed step `{name}`, which its original has now compensated");
        first.get_or_insert_with(|| text.clone());
        fork.log_line(step.role, "warning", text, now);
        let rollbacks = fork.rollbacks_mut();
        rollbacks.discrepancies += 1;
        rollbacks.reports.push(AffectedStep { name, fate: Fate::Compensated, ..step });
    }
    first
}
