//! Applies the decisions that an operator passes to `session resume`: which effects were undone by hand, which answers
//! of a repair count, and which unused step results stay.

use rekindle_model::command::Action;
use rekindle_model::ids::SessionId;
use rekindle_model::interactions::effects::{Consent, Displaced};
use rekindle_model::interactions::ledger::{Choices, Class, LeftoverId, Standing};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::rollback::Rollbacks;
use rekindle_model::session::Session;
use rekindle_model::session::rule_set::CutRules;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::network::Network;

use super::control::control;
use super::untaken;
use crate::rules::context::{ApplyContext, unfinished};
use crate::rules::flow::remnants;
use crate::rules::supervision::{late_answers, withdrawals};

pub(crate) fn resume(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    undone: &[String],
    (choices, confirmed): (&Choices, &[String]),
    undo: &[String],
) -> Result<Reply, Refusal> {
    let session = unfinished(context, id)?;
    // An agent that still has the session could let a request claim them.
    if session.lifecycle.pause.is_none() || session.host().is_some() {
        return Err(Refusal::NotPaused(id.clone()));
    }
    remnants::check_vacated(context, session)?;
    let network = session.network(context.state.spec_of(session));
    let leftovers = undone.iter().map(|name| find(session, network, name)).collect::<Result<Vec<_>, _>>()?;
    let kept = untaken::find_kept((session, network), &choices.kept, undo, context.level)?;
    let (generation, now) = (session.generation, context.now);
    late_answers::decide(context, id, (choices, confirmed), &leftovers)?;
    context.change(generation, |session, _, _| {
        for (role, key, call) in &kept {
            session.log_line(*role, "info", format!("an operator has kept {call}"), now);
            session.rollbacks_mut().keep_untaken(*role, key);
        }
        session.past.ledger_mut().into_iter().for_each(Rollbacks::give_up_untaken);
        for id in &leftovers {
            let Some(call) = session.rollbacks_mut().leftover(id).map(|it| it.call.describe()) else { continue };
            session.log_line(id.0, "info", format!("an operator has undone {call}"), now);
            let withdrawn = session.rollbacks_mut().note_undone(id);
            withdrawals::withdraw(session, withdrawn, CutRules::of(session.placement.level));
        }
    })?;
    control(context, id, Action::Resume, "")
}

/// The leftover with this name, or with this `ROLE:ID`.
fn find(session: &Session, network: &Network, name: &str) -> Result<LeftoverId, Refusal> {
    let is_shown = |it: &Displaced| {
        it.class() == Class::Irreversible && (it.consent == Consent::Asked || it.standing == Standing::Orphaned)
    };
    let shown = || session.past.ledger().into_iter().flat_map(Rollbacks::leftovers).filter(|(.., it)| is_shown(it));
    let address = |role, id: &String| format!("{}:{id}", network.role_name(role));
    let mut named = shown().filter(|(role, id, it)| it.call.listed_name() == name || address(*role, id) == name);
    let problem = match (named.next(), named.next()) {
        (Some((.., it)), None) if it.call.is_child() && it.child_status.is_none() && it.is_owed() => {
            let text =
                format!("{} may still be running\nhint: resume without it, which cancels it", it.call.describe());
            return Err(Refusal::Invalid(text));
        }
        (Some((role, id, _)), None) => return Ok((role, id.clone())),
        (Some(_), Some(_)) => "several calls",
        (None, _) => "no call",
    };
    let choices: Vec<String> = shown()
        .take(limits::SUMMARY_ENTRIES)
        .map(|(role, id, it)| format!("`{}` for {}", address(role, id), it.call.describe()))
        .collect();
    let hint = if choices.is_empty() { "resume without it".to_owned() } else { format!("use {}", choices.join(", ")) };
    let name = excerpt(name, limits::NAME_BYTES);
    Err(Refusal::Invalid(truncated(format!(
        "`{name}` names {problem} that a rollback has left in place\nhint: {hint}"
    ))))
}
