//! Hosts the roles of one test run in this process, on the real worker runtime. The `rekindle` binary injects the
//! crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::children;
use super::messages::{Directive, Incoming, Request, State};
use super::mocks::Mocks;
use super::stand_in::StandIn;
use crate::error::Error;
use crate::frames::{Frame, FromAgent, Outbox, Outgoing, ToAgent, UndoOrder};
use crate::host::{Host, Program};
use crate::instance::late;
use crate::payload::Payload;

/// How often an unanswered probe checks whether its instance may be waiting for the cluster.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Workers {
    /// By app.
    hosts: BTreeMap<String, Host>,
    /// The app of each instance.
    instances: BTreeMap<u64, String>,
    crashed: BTreeSet<u64>,
    /// Instances whose role has returned. From then on they wait only for the cluster.
    returned: BTreeSet<u64>,
    has_late_success: bool,
    written: mpsc::UnboundedReceiver<Outgoing>,
    unsent: Vec<Outgoing>,
    warnings: Vec<String>,
}

impl Workers {
    pub(super) fn new(programs: &BTreeMap<String, Arc<Program>>) -> Self {
        let (outbox, written) = Outbox::channel();
        let host = |program| Host::new(Arc::clone(program), outbox.clone(), None);
        Workers {
            hosts: programs.iter().map(|(app, program)| (app.clone(), host(program))).collect(),
            instances: BTreeMap::new(),
            crashed: BTreeSet::new(),
            returned: BTreeSet::new(),
            has_late_success: false,
            written,
            unsent: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Hosts the roles until the run ends. Returns the warnings that they have logged.
    pub(super) async fn run(mut self, stand_in: &mut StandIn, mocks: &Mocks) -> Result<Vec<String>, Error> {
        loop {
            let Frame { instance, kind, now_ms, payload } = stand_in.read().await?;
            match kind {
                Incoming::Agent(FromAgent::Undo(order)) => late::direct(order),
                Incoming::Agent(kind @ FromAgent::Stopping { instance }) => self.tell(instance, kind),
                Incoming::Agent(kind) => self.route(Frame { instance, kind, now_ms, payload }),
                Incoming::Directive(Directive::Launched { instance, app }) => _ = self.instances.insert(instance, app),
                Incoming::Directive(Directive::Save { instance }) => {
                    self.tell(instance, FromAgent::Due { stop: false });
                }
                Incoming::Directive(Directive::Crash { instance }) => self.crash(instance).await,
                Incoming::Directive(Directive::Poll { instances, wait_ms }) => {
                    let states = self.poll(instances, Duration::from_millis(wait_ms)).await;
                    for (instance, mut header, mut payload) in std::mem::take(&mut self.unsent) {
                        children::redirect(mocks, &mut header, &mut payload)?;
                        stand_in.send(instance, header, payload).await?;
                    }
                    let refusal = mocks.refusal().map(|error| error.to_string());
                    stand_in.send(0, Request::Polled { states, refusal }, Payload::default()).await?;
                }
                Incoming::Directive(Directive::End) => break,
                Incoming::Directive(
                    Directive::Begin
                    | Directive::Value { .. }
                    | Directive::Received { .. }
                    | Directive::Outcome(_)
                    | Directive::Report,
                ) => {}
            }
        }
        for instance in self.instances.clone().into_keys() {
            self.crash(instance).await;
        }
        Ok(self.warnings)
    }

    fn route(&mut self, frame: Frame) {
        if let Some(host) = self.instances.get(&frame.instance).and_then(|app| self.hosts.get_mut(app)) {
            host.route(frame);
        }
    }

    fn tell(&mut self, instance: u64, kind: FromAgent) {
        self.route(Frame { instance, kind, now_ms: 0, payload: Payload::default() });
    }

    /// Returns once the role and its steps are dropped.
    async fn crash(&mut self, instance: u64) {
        self.crashed.insert(instance);
        self.tell(instance, FromAgent::Abort { abandoned: false, stopping: false });
        while self.probe(instance).await != State::Gone {}
    }

    async fn poll(&mut self, instances: Vec<u64>, wait: Duration) -> Vec<State> {
        if !wait.is_zero()
            && self.unsent.is_empty()
            && let Ok(Some(frame)) = timeout(wait, self.written.recv()).await
        {
            self.note(frame);
        }
        let mut states = Vec::new();
        for instance in instances {
            states.push(self.probe(instance).await);
        }
        self.collect();
        states
    }

    /// Waits until the instance has handled all its frames.
    async fn probe(&mut self, instance: u64) -> State {
        let (sender, mut is_blocked) = oneshot::channel();
        self.tell(instance, FromAgent::Probe(sender));
        loop {
            let answer = timeout(PROBE_INTERVAL, &mut is_blocked).await;
            self.collect();
            match answer {
                Ok(Ok(is_blocked)) if is_blocked || self.returned.contains(&instance) => return State::Blocked,
                Ok(Err(oneshot::Canceled)) => return State::Gone,
                // An ending instance answers only once the cluster has judged its late success.
                Err(_) if !self.has_late_success => {}
                Ok(Ok(_)) | Err(_) => return State::Busy(()),
            }
        }
    }

    fn collect(&mut self) {
        while let Ok(frame) = self.written.try_recv() {
            self.note(frame);
        }
    }

    fn note(&mut self, (instance, header, payload): Outgoing) {
        // The step of a crashed instance stays in doubt.
        let forget = |id| late::direct(UndoOrder { id, after_ms: None, retry: false, execution: String::new() });
        let has_crashed = self.crashed.contains(&instance);
        match &header {
            ToAgent::Late(success) if has_crashed => forget(success.id),
            ToAgent::Undid { id, .. } if has_crashed => forget(*id),
            ToAgent::Late(_) => self.has_late_success = true,
            ToAgent::Done { .. } => _ = self.returned.insert(instance),
            ToAgent::Log { level, text, .. } if level == "warning" => self.warnings.push(text.clone()),
            _ => {}
        }
        if !has_crashed {
            self.unsent.push((instance, header, payload));
        }
    }
}
