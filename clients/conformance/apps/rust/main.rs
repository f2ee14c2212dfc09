//! The conformance apps in Rust. They share one executable, whose file name selects the app; `tests/suites.py` creates the links.

mod capacity;
mod client;
mod crashes;
mod doubts;
mod edits;
mod families;
mod faults;
mod job;
mod keys;
mod ledger;
mod limits;
mod links;
mod outages;
mod pacing;
mod patches;
mod posts;
mod roles;
mod rollbacks;
mod rust_only;
mod scenarios;
mod served;
mod stops;
mod typed;
mod workflows;

use std::process::ExitCode;

fn main() -> rekindle_sdk::Result<ExitCode> {
    match &*std::env::current_exe()?.file_name().unwrap_or_default().to_string_lossy() {
        "crashes" => Ok(crashes::main()),
        "families" => Ok(families::main()),
        "faults" => Ok(faults::main()),
        "limits" => Ok(limits::main()),
        "links" => Ok(links::main()),
        "pacing" => Ok(pacing::main()),
        "posts" => Ok(posts::main()),
        "rollbacks" => Ok(rollbacks::main()),
        "scenarios" => roles::main(),
        "served" => served::main(),
        "stops" => Ok(stops::main()),
        "typed" => Ok(typed::main()),
        "workflows" => Ok(workflows::main()),
        name => Err(format!("no app is named `{name}`\nhint: run a hard link that has the app's name").into()),
    }
}
