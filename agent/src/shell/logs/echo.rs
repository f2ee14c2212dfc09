//! Copies the failures in a session's reports to the workers' log, which is the terminal of `rekindle dev`.

use rekindle_agent_core::Engine;
use rekindle_model::ids::Incarnation;
use rekindle_model::journal::{Attempt, Verdict};
use rekindle_model::printable::printable;
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::session::timeline::Kind;
use rekindle_processes::log::{LogSink, WorkerLog};
use rekindle_protocol::image::RoleId;

/// Set in the environment of a revision that `rekindle dev` has deployed, to the root of the user's project.
pub const DEV_ROOT_VARIABLE: &str = "REKINDLE_DEV_ROOT";

pub(crate) fn failures(engine: &Engine, report: &Report, log: &LogSink) {
    let Some((session, network, spec)) = engine.identify(report.session) else { return };
    if !spec.environment.contains_key(DEV_ROOT_VARIABLE) {
        return;
    }
    let print = |role: Option<RoleId>, text: &str| {
        let role =
            role.and_then(|role| network.roles.get(role.index())).map_or(spec.app.as_str(), |it| it.name.as_str());
        for line in format!("session `{}`{text}", session.0).lines() {
            log(&WorkerLog { session, role, incarnation: Incarnation(0), text: &printable(line) });
        }
    };
    for record in &report.records {
        match record {
            Record::Timeline { entries, .. } => {
                for entry in entries {
                    if let Kind::StepEnded { attempt: Attempt { name, number, .. }, verdict, value, .. } = &entry.kind
                        && *verdict != Verdict::Ok
                    {
                        print(Some(entry.role), &format!(": step `{name}` failed in attempt {number}: {value}"));
                    }
                }
            }
            Record::Recovery(recovery) => print(recovery.role, &format!(" recovers: {}", recovery.cause)),
            Record::Fail { reason } => print(None, &format!(" fails: {reason}")),
            Record::Release(Release::Paused { reason, .. }) => print(None, &format!(" is paused: {reason}")),
            _ => {}
        }
    }
}
