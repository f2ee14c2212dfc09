//! Pauses a session that is about to complete although no code has taken the result of a reversible step, such as a booking beside the
//! failed branch of a `gather`. Once an operator resumes it, the steps that they want undone go to [`compensation`].

use std::collections::BTreeSet;

use rekindle_model::interactions::ledger::{Decision, Untaken, UntakenNote, UntakenState};
use rekindle_model::printable::{shell_word, with_flags};
use rekindle_protocol::image::RoleId;

use super::compensation;
use crate::journal::Env;
use crate::supervisor::checkpoints::stable_line;
use crate::supervisor::{Slot, Stores, is_finished};

/// The number of steps that a pause describes.
const SHOWN_STEPS: usize = 6;

/// Returns whether it has decided anything.
pub(crate) fn resolve(slots: &mut [Slot], env: &Env, stores: &mut Stores) -> bool {
    let is_due = stores.calls.state.untaken().any(|(.., step)| !step.is_decided())
        && env.stop.is_none()
        && stores.calls.pause.is_none()
        && !compensation::is_pending(&stores.calls);
    if !(is_due && is_finished(slots, env, &stores.channels)) {
        return false;
    }
    // The returns become stable first, so that neither a pause nor a compensation makes a role run again.
    if stores.checkpointer.has_stable_line {
        stable_line::commit(slots, env, stores, true);
    }
    // A pause would roll such a role back, and its next run would end here again.
    let loses_return = |role: RoleId| {
        let track = &slots[role.index()].track;
        track.is_nondeterministic() && !track.is_retired()
    };
    let (unwanted, open): (Vec<_>, Vec<_>) = stores
        .calls
        .state
        .untaken()
        .filter(|(role, _, step)| !step.is_decided() && !loses_return(*role))
        .partition(|(.., step)| step.state == UntakenState::Unwanted);
    let (note, steps) = if unwanted.is_empty() { (UntakenNote::Show, open) } else { (UntakenNote::Undo, unwanted) };
    if steps.is_empty() {
        return false;
    }
    let decisions: Vec<Decision> =
        steps.iter().map(|(role, key, _)| Decision::Untaken { role: *role, key: (*key).clone(), note }).collect();
    let reason = (note == UntakenNote::Show).then(|| describe(&steps, env));
    stores.calls.pause = reason;
    for decision in decisions {
        stores.calls.decide(decision, env, &mut stores.reporter);
    }
    stores.reporter.mark_choice();
    stores.reporter.flush();
    true
}

fn describe(steps: &[(RoleId, &String, &Untaken)], env: &Env) -> String {
    let describe_step = |(role, key, step): &(RoleId, &String, &Untaken)| {
        let caveat =
            if step.can_be_undone() { "" } else { " (its compensation could not be saved, so undo it yourself)" };
        format!("{} [{}:{key}]{caveat}", step.call.describe(), env.network.role_name(*role))
    };
    let mut shown: Vec<String> = steps.iter().take(SHOWN_STEPS).map(describe_step).collect();
    shown.extend((steps.len() > SHOWN_STEPS).then(|| format!("{} more", steps.len() - SHOWN_STEPS)));
    let names: BTreeSet<&str> = steps.iter().map(|(.., step)| step.call.name.as_str()).collect();
    let resume = |flag: &str| {
        let flags: Vec<String> = names.iter().map(|name| format!("{flag} {}", shell_word(name))).collect();
        with_flags(&env.id_for_shell(), &flags.join(" "))
    };
    format!(
        "the session is about to complete, but no code has taken the result of {}\n\
         hint: `rekindle session resume {}` compensates it, and `rekindle session resume {}` keeps it; \
         to avoid this, wait for every concurrent call, and use or undo its result",
        shown.join(", "),
        if env.rules.untaken_choices { resume("--undo") } else { env.id_for_shell() },
        resume("--keep")
    )
}
