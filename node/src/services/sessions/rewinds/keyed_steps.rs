//! Guards the repair of a deployment file's roles. Their steps have keys but no arguments, so a repair cannot see that its correction changes
//! a later step, and would keep that step's result.

use std::collections::BTreeSet;

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::printable::shell_word;
use rekindle_model::rollback::Rollback;
use rekindle_model::rollback::rewind::{RepairOptions, Rewind};
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

/// Every role of a deployment file has this memo.
const KEYED_MEMO: &str = "keyed";
/// The libraries for JSON lines keep their journal of undoable steps in steps with this key and a number.
const UNDO_JOURNAL_KEY: &str = "undoable ";

/// The steps of a role with their keys, if it belongs to a deployment file.
fn steps_of(saved: &Saved, role: RoleId) -> impl Iterator<Item = (&String, &Call)> {
    let ledger = saved
        .rollbacks
        .iter()
        .filter(move |it| it.replays_of(role).is_some_and(|it| it.memos.contains_key(KEYED_MEMO)));
    ledger.flat_map(move |it| it.calls_of(role)).filter(|(_, call)| call.kind() == Kind::Step)
}

/// Removes the names of steps from the answers that the operator keeps, and returns them.
pub(super) fn take_kept(saved: &Saved, repair: &mut RepairOptions) -> Vec<String> {
    let roles = (0..=u16::MAX).map(RoleId).take(saved.network.roles.len());
    let names: BTreeSet<&String> = roles.flat_map(|role| steps_of(saved, role)).map(|(_, call)| &call.name).collect();
    repair.kept.extract_if(.., |name| names.contains(name)).collect()
}

/// Returns the decision that a repair still needs. A role that compensates by itself is refused, because its journal would describe other
/// effects than those that it has.
pub(super) fn check(
    saved: &Saved,
    rewind: &Rewind,
    plan: &Rollback,
    kept: &[String],
) -> Result<Option<String>, String> {
    let Some((target, repair)) = rewind.target.as_ref().zip(rewind.repair()) else { return Ok(None) };
    let mut undecided = BTreeSet::new();
    for cut in &plan.cuts {
        let steps = || steps_of(saved, cut.role);
        if steps().any(|(_, call)| call.name.starts_with(UNDO_JOURNAL_KEY)) {
            return Err(format!(
                "role `{}` has undoable steps, whose journal a repair cannot correct\n\
                 hint: `rekindle session rewind` repeats the steps that you confirm, and does not call `undo`",
                saved.network.role_name(cut.role)
            ));
        }
        let is_target = |key: &String| {
            let mut targets = repair.further_targets.iter().chain([target]);
            targets.any(|it| it.role == cut.role && it.step.as_ref() == Some(key))
                || (target.role == cut.role && repair.further_steps.contains(key))
        };
        let first_target = steps().filter(|(key, _)| is_target(key)).map(|(_, call)| call.position).min();
        let later = steps().filter(|(key, call)| call.position >= first_target.unwrap_or(cut.to) && !is_target(key));
        undecided.extend(later.map(|(_, call)| &call.name).filter(|name| !kept.contains(name)));
    }
    let flags: Vec<String> = undecided.into_iter().map(|name| format!("--keep {}", shell_word(name))).collect();
    Ok((!flags.is_empty()).then(|| {
        format!(
            "a later step keeps its result if its key is the same, even if the correction has changed what it would do\n\
             hint: if those results still count, add `{}`; otherwise use `rekindle session rewind`, which repeats the steps",
            flags.join(" ")
        )
    }))
}
