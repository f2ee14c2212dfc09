//! `rekindle-bench history`: restores a backup and adds finished sessions to it, much faster than a cluster would run them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Args;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::ids::{NodeId, SessionId};
use rekindle_model::values::payload::Payload;
use rekindle_node::backup::Restoration;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history::{Finished, Store};
use rekindle_statemachine::StateMachine;

/// Each has a label with one of this many values.
const CUSTOMERS: u64 = 100_000;

#[derive(Args, Debug)]
pub(crate) struct BenchHistory {
    /// A file from `cluster snapshot save`
    backup: PathBuf,
    /// The app in that file to which the sessions belong
    #[arg(long)]
    app: String,
    /// Number of sessions, named `filled-0`, `filled-1` and so on
    #[arg(long)]
    sessions: u64,
    /// The data directory to create
    #[arg(long)]
    data_dir: PathBuf,
    /// The address at which the node will listen
    #[arg(long)]
    advertise: String,
}

/// No generated id has run before.
struct Unused;

impl Store for Unused {
    type Error = Infallible;

    fn finished(&self, _key: &[u8]) -> Result<Option<Finished>, Infallible> {
        Ok(None)
    }

    fn keys(&self, _from: &[u8], _to: &[u8], _limit: usize) -> Result<Vec<Vec<u8>>, Infallible> {
        Ok(Vec::new())
    }
}

pub(crate) fn run(args: &BenchHistory) -> Result<ExitCode> {
    let mut commands = (0..args.sessions).flat_map(|number| start_and_terminate(&args.app, number));
    let (mut before, mut after) = (None, 0);
    let restoration = Restoration::prepare(&args.backup, &args.data_dir, None)?;
    restoration.write_with_entries(&args.advertise, |state| {
        after = state.state().apps().history().count();
        before.get_or_insert(after);
        Some(entry(state, EntryCommand::Engine(commands.next()?)))
    })?;
    let added = after - before.unwrap_or(0);
    ensure!(added == args.sessions, "only {added} sessions were added; is app `{}` in the backup?", args.app);
    Ok(ExitCode::SUCCESS)
}

fn start_and_terminate(app: &str, number: u64) -> [Command; 2] {
    let (id, customer) = (SessionId(format!("filled-{number}")), (number % CUSTOMERS).to_string());
    let data = format!(r#"{{"order":{number},"customer":{customer}}}"#).into();
    let start = Start {
        app: app.to_owned(),
        id: id.clone(),
        input: Payload { content_type: "application/json".to_owned(), data },
        labels: BTreeMap::from([("customer".to_owned(), customer)]),
        seed: rand::random(),
        ..Start::default()
    };
    [Command::Start(Box::new(start)), Command::Control { id, action: Action::Terminate, reason: String::new() }]
}

pub(crate) fn entry(machine: &StateMachine, command: EntryCommand) -> Entry {
    let (time, query) = (machine.state().time(), machine.queries([&command]).pop().flatten());
    let lookups = query.map(|query| {
        let release = query.sequence();
        let Ok(lookups) = query.run(&Unused, time, release);
        lookups
    });
    Entry { time, proposer: NodeId(0), request: None, command, lookups }
}
