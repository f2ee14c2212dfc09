//! Simulates the cluster for one run of a test: a state machine that commits each command at once, and the engine of its only agent.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use rekindle_agent_core::{Diagnosis, Effect, Engine, ProcessId};
use rekindle_model::cluster::features::Level;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, SignalRequest, Start};
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::effect::{Effect as NodeEffect, HistoryWrite};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Generation, NodeId, SessionId, StoreId};
use rekindle_model::interactions::inbox::{Delivery, Note, Wait};
use rekindle_model::limits::VALUE_BYTES;
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::Hosting;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::blobs::REFERENCE;
use rekindle_model::values::payload::Payload;
use rekindle_node::apps::{Directives, child_starts, wakes};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::PROMPT;
use rekindle_state::entry::{Entry, EntryCommand};
use rekindle_state::history;
use rekindle_statemachine::StateMachine;
use rekindle_wire::frames::{self, Frame, FromWorker, InstanceId, ToWorker};

use super::messages::{Notice, Observer, Reason};
use super::retractions::Retractions;

pub(crate) struct World {
    machine: StateMachine,
    entries: u64,
    now: EntryTime,
    /// The records that a node would keep on disk.
    history: BTreeMap<Vec<u8>, Vec<u8>>,
    host: Host,
    directives: Directives,
    engine: Engine,
    /// The app of each process.
    processes: BTreeMap<ProcessId, String>,
    instances: BTreeMap<InstanceId, ProcessId>,
    /// The session that the test started.
    session: SessionId,
    is_finished: bool,
    /// A substitute for the blob store: the values that are too large for the state machine, by index.
    large_values: Vec<Payload>,
    retractions: Retractions,
    diagnoses: Vec<Diagnosis>,
    /// Scripted signals that are waiting for their questions to be asked.
    answers: Vec<(String, Payload)>,
    holds_answers: bool,
}

/// A copy of the spec without standbys, replicas or periodic restarts, because a test has only one real process and crashes individual
/// instances. The original spec is deployed first, so those settings are still validated.
pub(crate) fn without_extra_processes(spec: &RevisionSpec, hosting: Hosting) -> RevisionSpec {
    let mut spec = spec.clone();
    for workflow in spec.workflows.values_mut() {
        workflow.0 = Arc::new(without_extra_processes(&workflow.0, hosting));
    }
    for role in &mut spec.roles {
        if role.hosting != Hosting::External {
            role.hosting = hosting;
        }
        (role.standby, role.replicas) = (0, None);
        (role.restart_every_ms, role.restart_every_sessions, role.restart_above_bytes) = (None, None, None);
    }
    spec
}

impl World {
    pub(crate) fn start(
        apps: &[Arc<RevisionSpec>],
        (app, session): (String, String),
        input: Payload,
        labels: BTreeMap<String, String>,
        (now, scheduled_at): (EntryTime, Option<EntryTime>),
    ) -> Result<Self> {
        let host = Host { agent: AgentId("test".to_owned()), instance: AgentInstance(1) };
        let mut world = World {
            machine: StateMachine::default(),
            entries: 1,
            now,
            history: BTreeMap::new(),
            host: host.clone(),
            directives: Directives::new(host.clone()).with_public_url("http://localhost".to_owned()),
            engine: Engine::with_blob_store(),
            processes: BTreeMap::new(),
            instances: BTreeMap::new(),
            session: SessionId(session),
            is_finished: false,
            large_values: Vec::new(),
            retractions: Retractions::default(),
            diagnoses: Vec::new(),
            answers: Vec::new(),
            holds_answers: false,
        };
        world.commit(EntryCommand::RaiseLevel { to: Level::HIGHEST })?;
        let (Host { agent, instance }, address) = (host, "test:1".to_owned());
        world.commit(EntryCommand::RegisterAgent {
            agent,
            instance,
            address,
            store: StoreId::NONE,
            traits: <_>::default(),
        })?;
        for spec in apps {
            world.apply(Command::Deploy(Arc::clone(spec)))?;
            // Give each instance its own simulated process, so that a kill affects only one instance.
            world.apply(Command::Deploy(Arc::new(without_extra_processes(spec, Hosting::Process))))?;
        }
        let input = world.store_if_large(input);
        let id = world.session.clone();
        let start = Start {
            app,
            id,
            input,
            timeout_ms: None,
            delay_ms: 0,
            labels,
            seed: [0; 16],
            host: None,
            network: None,
            scheduled_at,
            ..<_>::default()
        };
        world.apply(Command::Start(Box::new(start)))?;
        Ok(world)
    }

    pub(crate) fn accept(&mut self, frame: Frame<FromWorker>) {
        if let Some(process) = self.instances.get(&frame.instance) {
            self.engine.accept(*process, frame, self.now);
        }
    }

    pub(crate) fn signal(&mut self, role: String, label: String, payload: Payload) -> Result<(), Rejection> {
        let payload = self.store_if_large(payload);
        let signal = SignalRequest { id: self.session.clone(), role, label, payload, question: None };
        self.apply(Command::Signal(Box::new(signal)))
    }

    pub(crate) fn send(&mut self, name: String, payload: Payload) {
        let payload = self.store_if_large(payload);
        self.answers.push((name, payload));
    }

    /// Sets whether scripted signals wait even if their questions are open. Returns the previous setting.
    pub(crate) fn hold_answers(&mut self, holds: bool) -> bool {
        std::mem::replace(&mut self.holds_answers, holds)
    }

    /// The command that sends the first scripted signal whose question is open.
    fn next_answer(&mut self) -> Option<Command> {
        let sessions = || self.machine.state().apps().sessions_from(Generation(u64::MAX));
        let (at, id, question) = self.answers.iter().enumerate().find_map(|(at, (name, _))| {
            let mut waits = sessions().flat_map(|it| it.open_waits().into_iter().map(move |wait| (it, wait)));
            let is_open = |wait: &Wait| wait.listener.label() == name && wait.due.is_none_or(|due| due > self.now);
            let (session, wait) = waits.find(|(_, wait)| is_open(wait))?;
            // A rollback drops a signal that names a question without a subject, and delivers any other again.
            let is_plain = wait.listener.about.is_none() && wait.listener.name == *name;
            Some((at, session.id.clone(), (!is_plain).then_some(wait.number)))
        })?;
        let (name, payload) = self.answers.remove(at);
        // A test scripts requests like signals, so the role's call decides which it is.
        let request = Some(u128::from(self.entries).to_le_bytes());
        let delivery = Box::new(Delivery { name, payload, question, request, ..Delivery::default() });
        Some(Command::Send { id, delivery })
    }

    pub(crate) fn cancel(&mut self, reason: String) -> Result<(), Rejection> {
        self.apply(Command::Control { id: self.session.clone(), action: Action::Cancel, reason })
    }

    pub(crate) fn restart(&mut self, instance: InstanceId) {
        self.engine.restart(instance, self.now);
    }

    pub(crate) fn kill(&mut self, instance: InstanceId) {
        if let Some(process) = self.instances.get(&instance) {
            self.engine.exited(*process, "was killed by the test", self.now);
        }
    }

    /// Fails an external role of the test's session, which stands in for code.
    pub(crate) fn fail(&mut self, role: RoleId, error: &str) {
        if let Some(session) = self.machine.state().apps().find(&self.session) {
            self.engine.fail_external(session.generation, role, error, self.now);
        }
    }

    /// Whether the test's session has failed, or has been cancelled.
    pub(crate) fn is_stopping(&self) -> bool {
        self.machine.state().apps().find(&self.session).is_none_or(|session| session.lifecycle.is_stopping())
    }

    pub(crate) fn advance(&mut self, to: EntryTime) {
        self.now = self.now.max(to);
    }

    pub(crate) fn next_deadline(&self) -> Option<EntryTime> {
        let timer = self.machine.index().next_due();
        timer.into_iter().chain(self.engine.session_deadline()).min()
    }

    pub(crate) fn expectations(&self) -> Vec<(String, String)> {
        let session = self.machine.state().apps().find(&self.session);
        session.map_or_default(|session| self.engine.expectations(session.generation))
    }

    /// Runs the leader and the agent until they need input from a worker or virtual time to advance.
    pub(crate) fn settle(&mut self, out: &mut dyn Observer) {
        loop {
            let mut commands =
                [wakes(&self.machine, vec![self.host.clone()], self.now), child_starts(&self.machine)].concat();
            if !self.holds_answers {
                commands.extend(self.next_answer());
            }
            // Count only committed commands: a rejected one is planned again in every iteration, and the loop would never end.
            let committed = commands.into_iter().filter_map(|command| self.apply(command).ok()).count();
            let (effects, _) = self.engine.poll(self.now);
            if committed == 0 && effects.is_empty() {
                break;
            }
            for effect in effects {
                self.perform(effect, out);
            }
        }
        if let Some((summary, details)) = self.ending().filter(|_| !self.is_finished) {
            self.is_finished = true;
            let (status, result) = (summary.status, details.result.unwrap_or_default());
            let orphaned = details.orphaned.iter().map(|step| step.name.as_str()).collect();
            out.value(
                &Notice::Finished {
                    status,
                    orphaned,
                    labels: &summary.labels,
                    reason: Reason::new(&summary.reason, &self.diagnoses),
                },
                &result,
            );
        }
    }

    fn store_if_large(&mut self, value: Payload) -> Payload {
        if value.data.len() <= VALUE_BYTES {
            return value;
        }
        let data = self.large_values.len().to_be_bytes().to_vec().into();
        self.large_values.push(value);
        Payload { content_type: REFERENCE.to_owned(), data }
    }

    fn resolve(&self, frame: &mut Frame<ToWorker>) {
        if let Some(content_type) = frame.header.content_type_mut().filter(|its| its.as_str() == REFERENCE)
            && let Some(number) = frame.body.first_chunk().copied().map(usize::from_be_bytes)
            && let Some(value) = self.large_values.get(number).cloned()
        {
            (*content_type, frame.body) = (value.content_type, value.data);
        }
    }

    fn ending(&self) -> Option<(Summary, Details)> {
        let generation = self.machine.state().apps().history().in_state(&self.session)?.generation;
        let summary = history::decode(self.history.get(&history::summary_key(generation))?).ok()?;
        Some((summary, history::decode(self.history.get(&history::details_key(generation))?).ok()?))
    }

    fn perform(&mut self, effect: Effect, out: &mut dyn Observer) {
        match effect {
            Effect::Spawn { process, spec, .. } => {
                self.processes.insert(process, spec.app.clone());
                let header = FromWorker::Hello { protocol: frames::VERSION, editions: <_>::default() };
                self.engine.accept(process, Frame { instance: InstanceId(0), header, body: Bytes::new() }, self.now);
            }
            Effect::Kill(process) => {
                self.processes.remove(&process);
                self.engine.exited(process, "was killed", self.now);
            }
            Effect::Write(process, mut frame) => {
                self.resolve(&mut frame);
                // The replay of an export has no secrets, so its asterisks stay.
                if let Some(content_type) = frame.header.content_type_mut()
                    && let Some((rest, _)) = rekindle_model::values::payload::split_secrets(content_type)
                {
                    *content_type = rest;
                }
                if frame.instance.0 != 0 && self.instances.insert(frame.instance, process).is_none() {
                    let app = self.processes.get(&process).map_or("", String::as_str);
                    out.notice(&Notice::Launched { instance: frame.instance.0, app });
                }
                out.frame(frame);
            }
            Effect::SendToLeader(ToLeader::Report(mut report)) => {
                self.publish(&report, out);
                for record in &mut report.records {
                    if let Record::Child { request, .. } = record {
                        request.input = self.store_if_large(std::mem::take(&mut request.input));
                    }
                }
                let (session, epoch, sequence) = (report.session, report.epoch, report.sequence);
                let answer = match self.apply(Command::Report(report)) {
                    Ok(()) => ToAgent::Acknowledge { session, epoch, sequence },
                    Err(_) => ToAgent::Revoke { session, epoch: Some(epoch) },
                };
                self.engine.handle_directive(answer, self.now);
            }
            Effect::SendToLeader(ToLeader::Stream(generation, event)) => {
                if let Some((session, value)) = self.machine.state().apps().session(generation).zip(event.payload) {
                    out.value(&Notice::Stream { session: &session.id.0, role: &event.role }, &value);
                }
            }
            Effect::SendToLeader(_)
            | Effect::Measure(..)
            | Effect::Disagreement(_)
            | Effect::Inherit(_)
            | Effect::Attach { .. }
            | Effect::Mark(..) => {}
        }
    }

    /// Notifies the test of the records in a report. They include every message, because the test deploys with `durable_messages`.
    fn publish(&mut self, report: &Report, out: &mut dyn Observer) {
        self.diagnoses.extend(self.engine.diagnoses(report.session));
        let apps = self.machine.state().apps();
        let Some(state) = apps.session(report.session) else { return };
        let (session, name) = (state.id.0.as_str(), |role| state.network(apps.spec_of(state)).role_name(role));
        out.records(session, &report.records);
        let holds_outputs = apps.spec_of(state).has_nondeterministic_role();
        for record in &report.records {
            for (role, outputs) in self.retractions.follow(report.session, record).into_iter().filter(|_| holds_outputs)
            {
                out.notice(&Notice::Retracted { session, role: name(role), outputs });
            }
            match record {
                Record::Store { to, message } if message.message.label != PROMPT => {
                    let (from, to, label) = (name(message.from), name(*to), &message.message.label);
                    out.notice(&Notice::Sent { session, from, to, label });
                }
                Record::Output { role, payload } => out.value(&Notice::Output { session, role: name(*role) }, payload),
                Record::Note { note, .. } => match &**note {
                    Note::Publish(value) => out.value(&Notice::Published { session }, value),
                    Note::Reply { reply: Ok(value), .. } => out.value(&Notice::Replied { session }, value),
                    _ => {}
                },
                Record::Recovery(recovery) => {
                    out.notice(&Notice::Recovered { cause: Reason::new(&recovery.cause, &self.diagnoses) });
                }
                Record::Release(Release::Paused { reason, .. }) => {
                    out.notice(&Notice::Paused { session, reason: Reason::new(reason, &self.diagnoses) });
                }
                _ => {}
            }
        }
    }

    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        self.commit(EntryCommand::Engine(command))
    }

    fn commit(&mut self, command: EntryCommand) -> Result<(), Rejection> {
        self.entries += 1;
        let entry = Entry { time: self.now, proposer: NodeId(1), request: None, command, lookups: None };
        let applied = self.machine.apply(self.entries, &entry);
        let mut changed: Vec<Generation> = Vec::new();
        for effect in applied.effects {
            match effect {
                NodeEffect::Direct { session, .. } => changed.push(session),
                NodeEffect::History(HistoryWrite::Put { key, value }) => drop(self.history.insert(key, value)),
                _ => {}
            }
        }
        for directive in self.directives.for_sessions(self.machine.state().apps(), &changed) {
            self.engine.handle_directive(directive, self.now);
        }
        match applied.reply {
            EntryReply::Rejected(rejection) => Err(rejection),
            _ => Ok(()),
        }
    }
}
