//! Checks an operator's choices about the reversible steps whose results no code has taken. The role may have stored such a result
//! elsewhere, so a resume neither keeps nor undoes one by default.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::interactions::ledger::{Untaken, UntakenState};
use rekindle_model::limits;
use rekindle_model::printable::{excerpt, shell_word};
use rekindle_model::reply::Refusal;
use rekindle_model::rollback::Rollbacks;
use rekindle_model::session::Session;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;

/// The role, key and description of each step that the operator keeps. A name selects all steps of that name, and `ROLE:KEY` one, which
/// takes precedence. Below feature level 13, the steps without a choice are compensated.
pub(super) fn find_kept(
    (session, network): (&Session, &Network),
    keep: &[String],
    undo: &[String],
    level: Level,
) -> Result<Vec<(RoleId, String, String)>, Refusal> {
    let untaken = session.past.ledger().into_iter().flat_map(Rollbacks::untaken);
    let shown: Vec<_> = untaken.filter(|(.., step)| step.state == UntakenState::Shown).collect();
    let names = |(role, key, step): &(RoleId, &String, &Untaken)| {
        [format!("{}:{key}", network.role_name(*role)), step.call.name.clone()]
    };
    let refuse = |why: String| Refusal::Invalid(truncated(why));
    let known: BTreeSet<String> = shown.iter().flat_map(names).collect();
    // Without such a pause, `keep` concerns a repair.
    if let Some(name) = keep.iter().filter(|_| !shown.is_empty()).chain(undo).find(|name| !known.contains(*name)) {
        let name = excerpt(name, limits::NAME_BYTES);
        let hint = "give a step's name, or the `ROLE:KEY` that the pause shows in brackets";
        return Err(refuse(format!("`{name}` names no step of this pause\nhint: {hint}")));
    }
    if let Some(name) = keep.iter().find(|name| undo.contains(name)) {
        return Err(refuse(format!("`{}` cannot be both kept and undone", excerpt(name, limits::NAME_BYTES))));
    }
    let (mut kept, mut undecided) = (Vec::new(), BTreeSet::new());
    for entry @ (role, key, step) in &shown {
        match names(entry).into_iter().find(|name| keep.contains(name) || undo.contains(name)) {
            Some(name) if keep.contains(&name) => kept.push((*role, (*key).clone(), step.call.describe())),
            Some(_) => {}
            None => _ = undecided.insert(step.call.name.as_str()),
        }
    }
    if undecided.is_empty() || !level.has(Feature::UntakenChoices) {
        return Ok(kept);
    }
    let options = |name: &&str| format!("`--keep {0}` keeps it, and `--undo {0}` compensates it", shell_word(name));
    Err(refuse(format!(
        "session `{}` was not resumed: no code has taken the result of `{}`, which may or may not be wanted\nhint: {}",
        session.id,
        Vec::from_iter(undecided.iter().copied()).join("`, `"),
        undecided.iter().map(options).collect::<Vec<_>>().join("; ")
    )))
}
