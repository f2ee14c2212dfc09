//! `rekindle-bench waiting`: creates a data directory with many copies of a backup's waiting session, as the input of a benchmark.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::Args;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Restore};
use rekindle_model::directive::Notices;
use rekindle_model::ids::{AgentId, AgentInstance, SessionId, StoreId};
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::session::saved::Saved;
use rekindle_model::session::timeline::{self, Kind};
use rekindle_node::backup::Restoration;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;

use crate::history::entry;

#[derive(Args, Debug)]
pub(crate) struct BenchWaiting {
    /// A file from `cluster snapshot save`
    backup: PathBuf,
    /// The session in that file to copy, which must not be offloaded
    #[arg(long)]
    session: String,
    /// Number of copies, named `filled-0`, `filled-1` and so on
    #[arg(long)]
    sessions: u64,
    /// Offload each copy
    #[arg(long)]
    offload: bool,
    /// The data directory to create
    #[arg(long)]
    data_dir: PathBuf,
    /// The address at which the node will listen
    #[arg(long)]
    advertise: String,
}

/// The entries that lead to one waiting copy, in order.
#[derive(Clone, Copy)]
enum Stage {
    Restore,
    Resume,
    /// A restored session has a protocol of its own until it is upgraded.
    Upgrade,
    Assign,
    Evict,
    Offload,
}

struct Template {
    restore: Restore,
    timeline: Vec<timeline::Entry>,
    host: Host,
}

impl Template {
    fn of(machine: &StateMachine, id: &SessionId, host: Host) -> Option<Self> {
        let session = machine.state().apps().find_loaded(id)?;
        let saved = Saved::copy(session, machine.state().apps().spec_of(session));
        let restore =
            Restore { id: id.clone(), revision: session.revision, timeout_ms: None, labels: [].into(), saved };
        let timeline = session.past.activity.timeline.entries().filter(|it| !matches!(it.kind, Kind::Operated(_)));
        Some(Template { restore, timeline: timeline.collect(), host })
    }

    fn command(&self, machine: &StateMachine, id: SessionId, stage: Stage) -> Option<Command> {
        let copy = machine.state().apps().find_loaded(&id);
        Some(match stage {
            Stage::Restore => Command::Restore(Box::new(Restore { id, ..self.restore.clone() })),
            Stage::Resume => Command::Control { id, action: Action::Resume, reason: String::new() },
            Stage::Upgrade => Command::Control { id, action: Action::Upgrade, reason: String::new() },
            Stage::Assign => Command::Wake { session: copy?.generation, host: Some(self.host.clone()) },
            Stage::Evict => {
                let timeline = Record::Timeline { entries: self.timeline.clone(), omitted: 0 };
                let records =
                    vec![timeline, Record::Release(Release::Evicted { seen: Notices::after_signal(copy?, 0).version })];
                Command::Report(Report {
                    session: copy?.generation,
                    epoch: copy?.placement.epoch,
                    sequence: 1,
                    records,
                })
            }
            Stage::Offload => Command::Offload(vec![copy?.generation]),
        })
    }
}

pub(crate) fn run(args: &BenchWaiting) -> Result<ExitCode> {
    let host = Host { agent: AgentId("generator".to_owned()), instance: AgentInstance(1) };
    let (agent, instance, address) = (host.agent.clone(), host.instance, "127.0.0.1:1".to_owned());
    let mut registration =
        Some(EntryCommand::RegisterAgent { agent, instance, address, store: StoreId::NONE, traits: <_>::default() });
    let stages = [Stage::Restore, Stage::Resume, Stage::Upgrade, Stage::Assign, Stage::Evict, Stage::Offload];
    let stages = &stages[..stages.len() - usize::from(!args.offload)];
    let mut steps = (0..args.sessions).flat_map(|number| stages.iter().map(move |stage| (number, *stage)));
    let (original, mut template, mut is_complete) = (SessionId(args.session.clone()), None, false);
    Restoration::prepare(&args.backup, &args.data_dir, None)?.write_with_entries(&args.advertise, |state| {
        if let Some(command) = registration.take() {
            template = Template::of(state, &original, host.clone());
            return Some(entry(state, command));
        }
        let Some((number, stage)) = steps.next() else {
            is_complete = state.index().load(&host) == 0 && state.index().ready().next().is_none();
            return None;
        };
        let command = template.as_ref()?.command(state, SessionId(format!("filled-{number}")), stage)?;
        Some(entry(state, EntryCommand::Engine(command)))
    })?;
    ensure!(is_complete, "not all copies were added; is `{original}` a waiting session, and do they fit the limits?");
    Ok(ExitCode::SUCCESS)
}
