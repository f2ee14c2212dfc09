//! The crash search behind the test kits of all SDKs. It runs a session on the [simulated cluster](crate::simulated), once without a
//! crash and once for each crash point, and compares the outcomes. Or it cancels each further run at another point, and the test
//! checks what that leaves behind.
//!
//! The test's own process is every worker, and decides nothing: it hosts instances, and reports whether they are blocked.
//! `search/messages.rs` defines the conversation.

mod attempts;
mod branches;
mod comparison;
mod faults;
mod history;
mod link;
mod messages;
mod plan;
mod players;
mod points;
mod replays;
mod run;
mod transcript;
mod waits;

use std::io::{Read, Write};

use rekindle_statemachine::apps::payload::Payload;

use self::branches::Coverage;
use self::faults::Fault;
use self::link::Link;
use self::messages::{Directive, Report};
use self::plan::Plan;
use self::run::{Outcome, Run};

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
    let (mut baseline, ending) = Run::start(plan, link, plan.options.inject.clone(), None)?.finish();
    baseline.transcript.publish(link, report);
    report.events = baseline.players.events(&plan.target);
    report.elapsed_ms = baseline.elapsed_ms;
    ending?;
    points::check_injection(plan, &baseline)?;
    if plan.options.outcomes {
        baseline.transcript.submit(link, None);
    }
    let mut coverage = Coverage::new(&plan.target.network);
    coverage.add(&baseline.trails);

    let points = points::choose(plan, &baseline)?;
    let total = points.len();
    for (done, (crash, description)) in points.into_iter().enumerate() {
        link.direct(&Directive::Progress { done, total });
        let (outcome, ending) = Run::start(plan, link, Some(crash), Some(&baseline))?.finish();
        ending.and_then(|()| judge(&baseline, &outcome, report)).map_err(|fault| fault.in_later_run(&description))?;
        coverage.add(&outcome.trails);
        if !outcome.transcript.orphaned_steps.is_empty() {
            report.crash_orphans.push((description, outcome.transcript.orphaned_steps));
        }
        baseline.restless = outcome.restless;
    }
    cancel_everywhere(plan, link, &baseline)?;
    report.untaken_branches = coverage.untaken();
    // A session with patches off has its own steps and result. It must complete, or end as the newest does.
    let expected = baseline.transcript.error.as_ref().map(|error| error.code);
    for plan in older {
        let (outcome, ending) = Run::start(plan, link, None, None)?.finish();
        if let Some(mut fault) = ending.err().or(outcome.transcript.error.filter(|it| Some(it.code) != expected)) {
            fault.message += "\nhint: a test covers each combination of patches, unless it names those that are off";
            let off = Vec::from_iter(plan.target.network.patches_off()).join("` and `");
            return Err(fault.in_later_run(&format!("the session has `{off}` off")));
        }
    }
    baseline.transcript.error.map_or(Ok(()), |error| Err(error.in_all_runs(report.crashes, report.inconclusive)))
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
        outcome.transcript.submit(link, point);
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
