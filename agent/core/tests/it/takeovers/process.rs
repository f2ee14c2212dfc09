//! A model of an SDK's process, with its table of attempts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::leases::Host;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use rekindle_wire::grants::{Reclaimed, Tenure};
use serde_json::json;

use super::program::{CHARGE, Instance, frame};

pub(super) const LEASE_MS: u64 = 600;
const ITEMS: u64 = 3;

/// What the steps have done, and how they behave.
#[derive(Default)]
pub(super) struct Outside {
    pub(super) charges: BTreeMap<String, usize>,
    pub(super) grants: BTreeSet<String>,
    pub(super) lookups: usize,
    pub(super) reclaims: usize,
    pub(super) complaints: Vec<String>,
    pub(super) is_limited: bool,
    /// Whether a charge is a coroutine, like the other steps, instead of a thread.
    pub(super) cancels_charges: bool,
}

pub(super) struct Link {
    pub(super) host: Host,
    pub(super) id: ProcessId,
    pub(super) renewed_ms: u64,
    pub(super) down: VecDeque<Frame<ToWorker>>,
    pub(super) up: VecDeque<Frame<FromWorker>>,
    instances: BTreeMap<InstanceId, Instance>,
}

impl Link {
    pub(super) fn new(host: Host, id: ProcessId, renewed_ms: u64) -> Self {
        Link { host, id, renewed_ms, down: VecDeque::new(), up: VecDeque::new(), instances: BTreeMap::new() }
    }

    fn send(&mut self, instance: InstanceId, header: FromWorker) {
        self.up.push_back(Frame { instance, header, body: Bytes::new() });
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running { ends_ms: u64 },
    Succeeded,
    Cancelled,
}

struct Attempt {
    session: String,
    request: u64,
    state: State,
    repeats: bool,
    items: u64,
    contact_ms: u64,
    takeover_ms: Option<u64>,
    /// The agent and instance that wait for its outcome, and the number of items that they have.
    owner: Option<(usize, InstanceId, u64)>,
    custody: Custody,
}

/// Which agent is to record an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Custody {
    Agent(usize),
    /// Its connection has ended.
    Lost,
    Needless,
}

#[derive(Default)]
pub(super) struct Process {
    pub(super) identity: String,
    /// By agent.
    pub(super) links: BTreeMap<usize, Link>,
    pub(super) cut_until_ms: [u64; 2],
    pub(super) frozen_until_ms: u64,
    /// Is set during a shutdown.
    pub(super) grace_ends_ms: Option<u64>,
    table: BTreeMap<String, Attempt>,
}

impl Process {
    pub(super) fn new(identity: String) -> Self {
        Process { identity, ..Process::default() }
    }

    pub(super) fn disconnect(&mut self, agent: usize) -> Option<Link> {
        for attempt in self.table.values_mut() {
            attempt.owner.take_if(|(its, ..)| *its == agent);
        }
        self.end_custody(agent, Custody::Lost);
        self.links.remove(&agent)
    }

    /// Handles an agent's `close` frame.
    pub(super) fn note_drained(&mut self, agent: usize) {
        if self.grace_ends_ms.is_some() {
            self.end_custody(agent, Custody::Needless);
        }
    }

    fn end_custody(&mut self, agent: usize, next: Custody) {
        for attempt in self.table.values_mut().filter(|attempt| attempt.custody == Custody::Agent(agent)) {
            attempt.custody = next;
        }
    }

    /// During a shutdown, the process connects only to hand over the attempts of a lost connection.
    pub(super) fn needs_agent(&self, now_ms: u64) -> bool {
        let has_lost_one = || self.table.values().any(|attempt| attempt.custody == Custody::Lost);
        self.grace_ends_ms.is_none_or(|end_ms| now_ms < end_ms && has_lost_one())
    }

    /// The session and request of each running attempt.
    pub(super) fn running(&self) -> impl Iterator<Item = (&str, u64)> {
        self.table.values().filter(|it| matches!(it.state, State::Running { .. })).map(|it| (&*it.session, it.request))
    }

    /// Handles the next frame from an agent.
    pub(super) fn read(&mut self, agent: usize, outside: &mut Outside, now_ms: u64, random: &mut StdRng) -> Option<()> {
        let link = self.links.get_mut(&agent)?;
        let Frame { instance, header, .. } = link.down.pop_front()?;
        if matches!(header, ToWorker::Start { .. }) {
            link.instances.insert(instance, Instance::default());
        }
        for reaction in link.instances.get_mut(&instance).map_or_default(|it| it.take(&header, outside.is_limited)) {
            link.send(instance, reaction);
        }
        match header {
            ToWorker::Run { request, unknown, tenure, .. } => {
                let Tenure { grant, takeover_ms } = *tenure.expect("a grant");
                if !outside.grants.insert(grant.clone()) {
                    outside.complaints.push(format!("grant {grant} was given twice"));
                }
                let session = link.instances[&instance].session.clone();
                let looks_up = unknown && request == CHARGE;
                outside.lookups += usize::from(looks_up);
                let is_found = looks_up && outside.charges.contains_key(&session);
                let ends_ms =
                    now_ms + random.random_range(0..if request == CHARGE { 4 * LEASE_MS } else { 2 * LEASE_MS });
                let attempt = Attempt {
                    session,
                    request,
                    state: if is_found { State::Succeeded } else { State::Running { ends_ms } },
                    repeats: looks_up && !is_found,
                    items: 0,
                    contact_ms: link.renewed_ms,
                    takeover_ms,
                    owner: Some((agent, instance, 0)),
                    custody: Custody::Agent(agent),
                };
                if attempt.repeats {
                    link.send(instance, FromWorker::Repeating { request });
                }
                self.table.insert(grant, attempt);
            }
            ToWorker::Reclaim { instance, attempts } => {
                let instance = InstanceId(instance);
                for Reclaimed { grant, request, streamed } in attempts {
                    let Some(attempt) = self.table.get_mut(&grant) else {
                        link.send(instance, FromWorker::Unfinished { request, started: false });
                        continue;
                    };
                    outside.reclaims += 1;
                    attempt.owner = Some((agent, instance, streamed));
                    attempt.custody = Custody::Agent(agent);
                    if attempt.repeats {
                        link.send(instance, FromWorker::Repeating { request });
                    }
                }
            }
            ToWorker::Recorded { grants } => self.table.retain(|grant, _| !grants.contains(grant)),
            ToWorker::Abort { .. } => {
                for attempt in self.table.values_mut() {
                    if attempt.owner.take_if(|owner| (owner.0, owner.1) == (agent, instance)).is_some()
                        && attempt.state != State::Succeeded
                    {
                        attempt.state = State::Cancelled;
                        attempt.custody = Custody::Needless;
                    }
                }
                link.instances.remove(&instance);
                link.send(instance, FromWorker::Aborted);
            }
            _ => {}
        }
        Some(())
    }

    /// Advances the attempts, and reports to their owners.
    pub(super) fn work(&mut self, outside: &mut Outside, now_ms: u64) {
        for attempt in self.table.values_mut() {
            let link = attempt.owner.and_then(|(agent, ..)| self.links.get_mut(&agent));
            attempt.contact_ms = attempt.contact_ms.max(link.as_ref().map_or(0, |link| link.renewed_ms));
            attempt.advance(outside, now_ms);
            if let Some(link) = link {
                attempt.report(link);
            }
        }
    }
}

impl Attempt {
    fn advance(&mut self, outside: &mut Outside, now_ms: u64) {
        let State::Running { ends_ms } = self.state else { return };
        let is_overdue = self.takeover_ms.is_some_and(|ms| now_ms + LEASE_MS / 5 >= self.contact_ms + ms);
        self.items = ITEMS.min(self.items + 1);
        if is_overdue && (self.request != CHARGE || outside.cancels_charges) {
            self.state = State::Cancelled;
        } else if ends_ms <= now_ms {
            self.state = State::Succeeded;
            if self.request == CHARGE {
                *outside.charges.entry(self.session.clone()).or_default() += 1;
            }
        }
    }

    fn report(&mut self, link: &mut Link) {
        let Some((_, instance, streamed)) = &mut self.owner else { return };
        let (instance, request) = (*instance, self.request);
        for item in std::mem::replace(streamed, self.items)..self.items {
            let header = FromWorker::Stream { step: Some(request), content_type: None };
            link.up.push_back(Frame { instance, header, body: item.to_string().into() });
        }
        match self.state {
            State::Running { .. } => return,
            State::Succeeded => {
                link.send(instance, frame(json!({"type": "complete", "request": request, "outcome": "ok"})));
            }
            State::Cancelled => link.send(instance, FromWorker::Unfinished { request, started: true }),
        }
        self.owner = None;
    }
}
