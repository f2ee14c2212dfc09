//! Finds out whether an app could still run a protocol that `rekindle protocol check` rejects by Scribble's stricter rules.

use rekindle_console::protocols;
use rekindle_protocol::check::Accepted;
use rekindle_protocol::diagnostics::{Report, Severity};
use rekindle_protocol::program::{Program, ProtocolSummary};
use serde::Serialize;

/// An invalid protocol that an app can run.
#[derive(Serialize)]
pub(super) struct RunsAsApp {
    protocol: String,
    /// Roles with which it runs if the app declares them external.
    external: Vec<String>,
}

impl RunsAsApp {
    pub(super) fn note(&self) -> String {
        let RunsAsApp { protocol, external } = self;
        let reason = if external.is_empty() {
            ": the runtime checks it as with --fair --complete".to_owned()
        } else {
            format!(" if it declared `{}` external; `rekindle check APP` gives its verdict", external.join("` and `"))
        };
        format!("note: an app would run protocol `{protocol}`{reason}\n")
    }
}

/// The runtime's verdict on the protocols of a file that are not accepted.
#[derive(Default)]
pub(super) struct SecondOpinion {
    pub(super) runs_as_app: Vec<RunsAsApp>,
    /// Whether an app would run every one of them.
    runs_all: bool,
}

impl SecondOpinion {
    /// Also adds the edits that would make the others valid to `report`.
    pub(super) fn of(program: &Program, accepted: &[Accepted], report: &mut Report) -> Self {
        let is_rejected = |it: &ProtocolSummary| !it.aux && accepted.iter().all(|valid| valid.protocol != it.name);
        let rejected: Vec<ProtocolSummary> = program.protocols().filter(is_rejected).collect();
        let mut runs_as_app = Vec::new();
        for protocol in &rejected {
            match protocols::on_demand_fix(program, Some(&protocol.name)) {
                // The errors of several protocols cannot be told apart.
                Some(fix) if rejected.len() == 1 => *report = fix.explain(std::mem::take(report)),
                Some(fix) => {
                    let errors = report.count(Severity::Error);
                    report.diagnostics.insert(errors, fix.finding);
                }
                None => {}
            }
            let external = protocols::needed_external_roles(program, protocol);
            runs_as_app.extend(external.map(|external| RunsAsApp { protocol: protocol.name.clone(), external }));
        }
        SecondOpinion {
            runs_all: program.protocols().any(|it| !it.aux) && runs_as_app.len() == rejected.len(),
            runs_as_app,
        }
    }

    /// The words that follow "invalid".
    pub(super) fn reservation(&self) -> &'static str {
        match (self.runs_all, self.runs_as_app.iter().all(|it| it.external.is_empty())) {
            (false, _) => "",
            (true, true) => " by the stricter rules of this command, but Rekindle runs it; use `rekindle check`",
            (true, false) => " as written, but Rekindle runs it with external roles",
        }
    }
}
