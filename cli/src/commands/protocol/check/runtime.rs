//! The runtime's verdict on protocols that Scribble's rules reject.

use std::time::{Duration, Instant};

use rekindle_protocol::check::Accepted;
use rekindle_protocol::program::{Program, ProtocolSummary};
use serde::Serialize;

/// Each attempt repeats the whole check, and the result is only a note.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// External roles are tried alone and in pairs, if the protocol has at most so many roles.
const MAX_SEARCHED_ROLES: usize = 6;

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

/// Finds them among the protocols that are not `accepted`.
pub(super) fn runs_as_app(program: Program, accepted: &[Accepted]) -> Vec<RunsAsApp> {
    let started = Instant::now();
    let has_time = move || started.elapsed() < SEARCH_TIMEOUT;
    let program = program.with_continue_check(has_time);
    let search = |ProtocolSummary { name, roles, .. }| {
        let sizes = program.typical_sizes(Some(&name)).unwrap_or_else(|| program.sizes().clone());
        let runs = |external: &Vec<String>| {
            has_time()
                && program.clone().with_external(external.clone()).compile_network(Some(&name), &sizes).is_ok()
                && has_time()
        };
        let external = candidates(&roles).into_iter().find(runs)?;
        Some(RunsAsApp { protocol: name, external })
    };
    let is_rejected = |it: &ProtocolSummary| !it.aux && accepted.iter().all(|valid| valid.protocol != it.name);
    program.protocols().filter(is_rejected).filter_map(search).collect()
}

/// The sets of external roles to try, smallest first. An app needs one role with code.
fn candidates(roles: &[String]) -> Vec<Vec<String>> {
    let mut sets = vec![Vec::new()];
    if roles.len() <= MAX_SEARCHED_ROLES {
        sets.extend(roles.iter().map(|role| vec![role.clone()]));
        for (at, first) in roles.iter().enumerate().filter(|_| roles.len() > 2) {
            sets.extend(roles[at + 1..].iter().map(|second| vec![first.clone(), second.clone()]));
        }
    }
    sets
}
