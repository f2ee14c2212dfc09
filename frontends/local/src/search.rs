//! The crash search behind the test kits of all SDKs. It runs a session on the [simulated cluster](crate::simulated), once without a
//! crash and once for each crash point, and compares the outcomes. Or it cancels each further run at another point, and the test
//! checks what that leaves behind. It plays the roles of other services from the protocol, and can repeat all this for each of their choices.
//!
//! The test's own process is every worker, and decides nothing: it hosts instances, and reports whether they are blocked.
//! `search/messages.rs` defines the conversation. The workers of a deployment file have no SDK, so [`processes`] runs them. Both kinds of
//! run are compared by `search/differences.rs`.

mod attempts;
mod branches;
mod cast;
mod choices;
mod comparison;
mod differences;
mod exploration;
mod faults;
mod history;
mod link;
mod messages;
mod outcome;
mod parts;
mod plan;
mod players;
mod points;
pub mod processes;
mod replays;
mod run;
mod services;
mod transcript;
mod waits;

use std::io::{Read, Write};

use rekindle_model::values::payload::Payload;

use self::branches::Coverage;
use self::exploration::Exploration;
use self::faults::Fault;
use self::link::Link;
use self::messages::{Directive, Report};
use self::outcome::Outcome;
use self::plan::Plan;
use self::run::Run;

/// Serves one test.
pub fn serve(input: impl Read + 'static, output: impl Write + 'static) -> anyhow::Result<()> {
    let mut link = Link::new(input, output);
    let mut report = Report::default();
    report.error =
        Plan::receive(&mut link).and_then(|plans| search(&plans[0], &plans[1..], &mut link, &mut report)).err();
    let Payload { content_type, data } = Payload::json(serde_json::to_string(&report)?);
    link.direct_with(&Directive::Report { content_type: &content_type }, data);
    link.close();
    Ok(())
}

fn search(plan: &Plan, older: &[Plan], link: &mut Link, report: &mut Report) -> Result<(), Fault> {
    report.result_role.clone_from(&plan.target.result_role);
    let mut coverage = Coverage::new(&plan.target.network);
    let mut exploration = Exploration::new(&plan.options);
    let mut first_error = None;
    while let Some(path) = exploration.begin_run() {
        let (mut baseline, ending) =
            Run::start(plan, link, plan.options.inject.clone(), None)?.following(path).finish();
        exploration.add(&mut baseline);
        report.runs += 1;
        if report.runs == 1 {
            baseline.transcript.publish(link, report);
            report.events = baseline.players.events(&plan.target);
            report.elapsed_ms = baseline.elapsed_ms;
        }
        ending
            .and_then(|()| vary(plan, link, &mut baseline, &mut coverage, report))
            .map_err(|fault| fault.after_choices(&baseline.choices))?;
        let error = baseline.transcript.error.filter(|_| !plan.options.checks_endings());
        first_error =
            error.map(|error| error.in_all_runs(report.crashes, report.inconclusive).after_choices(&baseline.choices));
        if plan.options.explore.is_some()
            && let Some(error) = first_error
        {
            return Err(error);
        }
    }
    report.untaken_branches = coverage.untaken();
    let mut script_check = exploration.check_script();
    report.unexplored = exploration.into_omissions();
    for plan in older {
        let off = Vec::from_iter(plan.target.network.patches_off()).join("` and `");
        let exploration = run_older(plan, link, first_error.as_ref(), report).map_err(|mut fault| {
            fault.message += "\nhint: a test covers each combination of patches, unless it names those that are off";
            fault.in_later_run(&format!("the session has `{off}` off"))
        })?;
        script_check = script_check.or_else(|_| exploration.check_script());
        report.unexplored.extend(exploration.into_omissions().iter().map(|text| format!("with `{off}` off, {text}")));
    }
    first_error.map_or(script_check, Err)
}

/// Has the test check a run without a crash, and repeats it with each crash or cancellation.
fn vary(
    plan: &Plan,
    link: &mut Link,
    baseline: &mut Outcome,
    coverage: &mut Coverage<'_>,
    report: &mut Report,
) -> Result<(), Fault> {
    points::check_injection(plan, baseline)?;
    if plan.options.outcomes {
        baseline.submit(plan, link);
    }
    coverage.add(&baseline.trails);
    // The selected event need not exist in every run of a search.
    let points =
        points::choose(plan, baseline).or_else(|fault| if report.runs == 1 { Err(fault) } else { Ok(Vec::new()) })?;
    let total = points.len();
    for (done, (crash, description)) in points.into_iter().enumerate() {
        link.direct(&Directive::Progress { done, total });
        let (outcome, ending) = Run::start(plan, link, Some(crash), Some(baseline))?.finish();
        ending.and_then(|()| judge(baseline, &outcome, report)).map_err(|fault| fault.in_later_run(&description))?;
        coverage.add(&outcome.trails);
        if !outcome.transcript.orphaned_steps.is_empty() {
            report.crash_orphans.push((description, outcome.transcript.orphaned_steps));
        }
        baseline.restless = outcome.restless;
    }
    cancel_everywhere(plan, link, baseline)
}

/// A session with patches off has its own steps and result. It must complete, or end with the `expected` error of the newest.
fn run_older<'a>(
    plan: &'a Plan,
    link: &mut Link,
    expected: Option<&Fault>,
    report: &mut Report,
) -> Result<Exploration<'a>, Fault> {
    let mut exploration = Exploration::new(&plan.options);
    while let Some(path) = exploration.begin_run() {
        let (mut outcome, ending) = Run::start(plan, link, None, None)?.following(path).finish();
        exploration.add(&mut outcome);
        report.runs += 1;
        ending.map_err(|fault| fault.after_choices(&outcome.choices))?;
        if plan.options.checks_endings() || (plan.options.outcomes && plan.options.explore.is_some()) {
            outcome.submit(plan, link);
        }
        if !plan.options.checks_endings()
            && let Some(error) = outcome.transcript.error.filter(|it| expected.is_none_or(|own| own.code != it.code))
        {
            return Err(error.after_choices(&outcome.choices));
        }
    }
    Ok(exploration)
}

/// Each run has its own steps and idempotency keys, because the test judges it by its effects.
fn cancel_everywhere(plan: &Plan, link: &mut Link, baseline: &Outcome) -> Result<(), Fault> {
    let points = points::cancellations(plan, baseline);
    let total = points.len();
    for (done, point) in points.into_iter().enumerate() {
        link.direct(&Directive::Progress { done, total });
        let (outcome, ending) = Run::start(plan, link, None, None)?.cancelled_at(point, baseline).finish();
        let point = outcome.cancelled_while.as_deref();
        let description = point.map_or_else(
            || "the session runs again".to_owned(),
            |point| format!("the session is cancelled while {point}"),
        );
        ending.map_err(|fault| fault.in_later_run(&description))?;
        outcome.submit(plan, link);
    }
    Ok(())
}

fn judge(baseline: &Outcome, outcome: &Outcome, report: &mut Report) -> Result<(), Fault> {
    if outcome.is_inconclusive {
        report.inconclusive += 1;
    } else {
        comparison::compare(&baseline.transcript, &outcome.transcript, baseline.players.may_roll_back())?;
        report.crashes += 1;
    }
    Ok(())
}
