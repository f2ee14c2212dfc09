//! Decides whether a role may see a step's outcome before it is in the Raft log (`commit="pipelined"`). That is safe because no later side
//! effect starts until the outcome is stored.
//!
//! An early outcome is a choice. Steps with effects and stream items wait for choices, and everything else follows them in the log.
//!
//! A read-only step starts without waiting. An idempotent one does wait: after the loss of the result that led to it,
//! the replay might take another branch and leave its effect behind. Early results are reported after 10 ms or 64 steps
//! at the latest.
//!
//! These outcomes are always durable first: failures, those of steps with a compensation, values in the blob store, and
//! all outcomes of sessions that are stopping, spread, or have voting or nondeterministic roles.

use rekindle_model::journal::{StepOutcome, Verdict};
use rekindle_model::limits;
use rekindle_protocol::mutants::Mutant;

use crate::interactions::instance::Step;
use crate::journal::{Env, Reporter, Track};

/// Rollbacks, votes and the handover of a spread session rely on durable outcomes.
fn applies(track: &Track, env: &Env) -> bool {
    let spec = &env.spec;
    spec.is_pipelined
        && env.stop.is_none()
        && !track.is_exposed
        && !spec.has_nondeterministic_role()
        && env.has_direct_workers()
}

/// Whether the step starts without waiting for earlier choices. Being idempotent is not enough: the replay might not return to it.
pub(crate) fn starts_early(track: &Track, step: &Step, env: &Env) -> bool {
    let is_readonly = step.call.as_ref().is_some_and(|it| it.readonly);
    (is_readonly || Mutant::EffectOutrunsOutcome.is_injected()) && applies(track, env)
}

/// Whether the role may see this outcome at once. A value for the blob store waits, because storing it can fail.
pub(crate) fn is_seen_early(track: &Track, step: &Step, outcome: &StepOutcome, env: &Env) -> bool {
    let is_plain =
        outcome.verdict == Verdict::Ok && !step.is_compensable() && outcome.value.size() <= limits::INLINE_BYTES;
    (is_plain || Mutant::EveryOutcomeEarly.is_injected()) && applies(track, env)
}

/// Whether the role may even continue with a success before the agent has it. If that is lost on its way, the step only runs again.
pub(crate) fn needs_no_result(track: &Track, step: &Step, env: &Env, reporter: &Reporter) -> bool {
    let is_repeatable = !step.begin && !step.is_compensable() && step.compensates.is_none();
    is_repeatable && step.may_run_ahead(env) && applies(track, env) && reporter.admits_early()
}
