//! Notifies agents' streams, watching clients and the leader's scheduler of the changes that applied log entries make to apps and sessions.
//! It also tracks which connected agents take sessions, and which workers they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::attachment::ConnectionId;
use rekindle_model::directive::outages::Outages;
use rekindle_model::directive::{Assignment, Finding, StreamEvent, ToAgent};
use rekindle_model::effect::{Effect, HistoryWrite, Kind};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::revision::resources::Resources;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::lifecycle::{Phase, Status};
use rekindle_model::session::summary::Summary;
use rekindle_state::history;
use rekindle_state::tables::Apps;
use tokio::sync::{Notify, oneshot, watch};

use super::blob_streams::Stores;
use super::history_buffer::HistoryBuffer;
use super::provisional_output::{Descendant, StreamBuffers};
use super::trials::Trials;
use super::workers::{Connections, Rollouts, Stranded, Worker};
use crate::runtime::lock;
use crate::runtime::mutants::Mutant;

#[derive(Default)]
pub(crate) struct Notifications {
    hosts: Mutex<BTreeMap<Host, Arc<Mailbox>>>,
    watchers: Mutex<BTreeMap<(Generation, Interest), watch::Sender<()>>>,
    /// Notified when the scheduler may have work.
    pub(crate) work: Notify,
    pub(crate) history: HistoryBuffer,
    pub(crate) streams: StreamBuffers,
    pub(crate) stores: Stores,
    pub(crate) rollouts: Rollouts,
    /// Whether this node's disk lacks the margin for new sessions.
    pub(crate) lacks_disk: watch::Sender<bool>,
    /// The sessions for which a client has stopped waiting while this leader had no quorum.
    pub(crate) abandoned_waits: Mutex<BTreeSet<Generation>>,
}

/// The changes for one agent that its stream has not read yet. The size is bounded by the number of sessions.
#[derive(Default)]
pub(crate) struct Mailbox {
    changes: Mutex<Changes>,
    notify: Notify,
    /// Set once the agent has reported that it is not draining.
    takes_sessions: AtomicBool,
    /// The agent's declared resources, set before `takes_sessions`.
    resources: Mutex<Option<Arc<Resources>>>,
    trials: Mutex<Trials>,
    connections: Mutex<Connections>,
    /// Notified when another stream of the same agent takes its place.
    pub(crate) replaced: Notify,
}

/// An agent that takes sessions.
pub(crate) struct Offer {
    pub(crate) host: Host,
    /// The agent's declared resources; `None` if it accepts every demand.
    pub(crate) resources: Option<Arc<Resources>>,
    /// The services of its attached workers; `None` if it is assumed to have all.
    pub(crate) services: Option<Arc<[Arc<Service>]>>,
}

impl Offer {
    /// Whether the agent has, or can start, the workers for a session that follows `spec`.
    pub(crate) fn serves(&self, spec: &RevisionSpec, binding: &Binding, outages: &Outages) -> bool {
        self.services.as_ref().is_none_or(|services| outages.allow(spec, binding, services))
    }
}

#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) sessions: BTreeSet<Generation>,
    pub(crate) revisions: bool,
    /// Any agent may have kept the instances of these sessions.
    pub(crate) terminated: Vec<Generation>,
    pub(crate) has_erasure: bool,
    pub(crate) trials: Vec<ToAgent>,
}

impl Mailbox {
    pub(crate) fn declare(&self, resources: Option<Resources>) {
        *lock(&self.resources) = resources.map(Arc::new);
    }

    pub(crate) fn trials(&self) -> MutexGuard<'_, Trials> {
        lock(&self.trials)
    }

    pub(crate) fn connections(&self) -> MutexGuard<'_, Connections> {
        lock(&self.connections)
    }

    fn change(&self, change: impl FnOnce(&mut Changes)) {
        change(&mut lock(&self.changes));
        self.notify.notify_one();
    }

    pub(crate) async fn next(&self) -> Changes {
        self.notify.notified().await;
        std::mem::take(&mut lock(&self.changes))
    }
}

/// The changes of a session that wake a subscriber.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    All,
    /// Those that leave it finished or paused.
    Halt,
    /// All, and the provisional output of its descendants.
    Family,
}

/// A subscription to the changes of one session. Dropping it unsubscribes.
pub(crate) struct Subscription {
    hub: Arc<Notifications>,
    topic: (Generation, Interest),
    changes: watch::Receiver<()>,
}

impl Subscription {
    pub(crate) async fn changed(&mut self) {
        // The sender lives as long as any receiver.
        let _ = self.changes.changed().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut watchers = lock(&self.hub.watchers);
        // Unsubscribe under the lock, so that if the last two subscribers leave concurrently, one of them removes the entry.
        self.changes = watch::channel(()).1;
        if watchers.get(&self.topic).is_some_and(watch::Sender::is_closed) {
            watchers.remove(&self.topic);
        }
    }
}

impl Notifications {
    /// Delivers an entry's effects. Called under the state lock, so that readers never see a finished session without its history records.
    pub(super) fn deliver(&self, index: u64, apps: &Apps, effects: Vec<Effect>, finished: impl Fn(&Summary)) {
        // An erasure or a resolution replaces the summary of a session that was counted when it ended.
        let mut has_ended = false;
        if apps.history().last_erasure() == index {
            self.tell_all(|changes| changes.has_erasure = true);
        }
        for effect in effects {
            match effect {
                Effect::Direct { host, session } => {
                    if let Some(mailbox) = lock(&self.hosts).get(&host) {
                        mailbox.change(|changes| _ = changes.sessions.insert(session));
                    }
                }
                Effect::RevisionsChanged => {
                    self.tell_all(|changes| changes.revisions = true);
                    // A deleted revision may have had its bundle in the blob store.
                    self.stores.deletions.send_replace(());
                }
                Effect::Changed(session) => {
                    self.touch(session);
                    let phase = apps.session(session).map(|it| &it.lifecycle.phase);
                    if matches!(phase, None | Some(Phase::Paused)) {
                        self.wake((session, Interest::Halt));
                    }
                    if matches!(phase, Some(Phase::Ready | Phase::Running(_))) {
                        self.rollouts.note_work();
                    }
                }
                Effect::ChildReplaced { parent, child } => {
                    for reader in self.streams.replace_child(parent, child) {
                        self.wake((reader, Interest::Family));
                    }
                }
                Effect::Event(event) => {
                    has_ended |= matches!(event.kind, Kind::Ended { .. });
                    if matches!(event.kind, Kind::Ended { status: Status::Terminated, .. }) {
                        self.tell_all(|changes| changes.terminated.push(event.generation));
                    }
                    // The ancestors name a paused descendant.
                    if matches!(event.kind, Kind::Paused { .. } | Kind::Continued)
                        && let Some(session) = apps.session(event.generation)
                    {
                        session.ancestors().iter().for_each(|ancestor| self.touch(ancestor.generation));
                    }
                }
                Effect::Measured { .. } => {}
                Effect::History(write) => {
                    match &write {
                        HistoryWrite::Put { key, value } if has_ended && history::summary_generation(key).is_some() => {
                            if let Ok(summary) = history::decode::<Summary>(value) {
                                finished(&summary);
                                self.touch_ancestors_of(&summary);
                            }
                        }
                        HistoryWrite::Delete { key } => {
                            // An ancestor's stream must not keep the values of a deleted or erased session.
                            if let Some(session) = history::summary_generation(key) {
                                self.streams.remove(session);
                            }
                            self.stores.deletions.send_replace(());
                        }
                        HistoryWrite::Put { .. } | HistoryWrite::DeleteRange { .. } => {}
                    }
                    self.history.push(index, write);
                }
            }
        }
    }

    fn tell_all(&self, change: impl Fn(&mut Changes)) {
        lock(&self.hosts).values().for_each(|mailbox| mailbox.change(&change));
    }

    /// Called after installing a snapshot that ends at `entry`. `obsolete` deletes the records that only the old state had.
    pub(crate) fn replaced(&self, entry: u64, obsolete: Vec<HistoryWrite>) {
        for write in obsolete {
            self.history.push(entry, write);
        }
        lock(&self.watchers).values().for_each(|watcher| watcher.send_replace(()));
    }

    pub(crate) fn touch(&self, session: Generation) {
        let watchers = lock(&self.watchers);
        for interest in [Interest::All, Interest::Family] {
            if let Some(watcher) = watchers.get(&(session, interest)) {
                watcher.send_replace(());
            }
        }
    }

    /// A session that has not completed may have ended in a pause, which its ancestors have named.
    fn touch_ancestors_of(&self, ended: &Summary) {
        let provenance = ended.provenance.iter().filter(|_| ended.status != Status::Completed);
        provenance.flat_map(|it| &it.ancestors).for_each(|ancestor| self.touch(ancestor.generation));
    }

    /// Buffers provisional output, and wakes its readers.
    pub(crate) fn stream(&self, apps: &Apps, generation: Generation, event: StreamEvent, now: EntryTime) {
        let session = apps.session(generation);
        self.streams.push(generation, event, now, || Descendant::of(session?, apps));
        self.touch(generation);
        for ancestor in session.iter().flat_map(|session| session.ancestors()) {
            self.wake((ancestor.generation, Interest::Family));
        }
    }

    fn wake(&self, topic: (Generation, Interest)) {
        if let Some(watcher) = lock(&self.watchers).get(&topic) {
            watcher.send_replace(());
        }
    }

    pub(crate) fn subscribe(self: &Arc<Self>, session: Generation, interest: Interest) -> Subscription {
        let topic = (session, interest);
        let changes = lock(&self.watchers).entry(topic).or_default().subscribe();
        Subscription { hub: Arc::clone(self), topic, changes }
    }

    /// Asks an agent to replay a copy of a session against `spec`. `None` if the agent has no stream.
    pub(crate) fn try_session(
        &self,
        host: &Host,
        spec: &Arc<RevisionSpec>,
        copy: Assignment,
    ) -> Option<oneshot::Receiver<Finding>> {
        let (mailbox, mut finding) = (lock(&self.hosts).get(host).cloned()?, None);
        mailbox.change(|changes| finding = Some(mailbox.trials().request(spec, copy, &mut changes.trials)));
        finding
    }

    /// Creates the mailbox for an agent's stream, replacing that of any earlier stream.
    ///
    /// The earlier stream must end, because it gets no more directives. It may be the one that the agent uses, if an attempt that the
    /// agent has abandoned was delayed.
    pub(crate) fn attach(&self, host: Host) -> Arc<Mailbox> {
        let mailbox = Arc::<Mailbox>::default();
        if let Some(earlier) = lock(&self.hosts).insert(host, Arc::clone(&mailbox))
            && !Mutant::ReplacedStreamStaysOpen.is_injected()
        {
            earlier.replaced.notify_one();
        }
        mailbox
    }

    pub(crate) fn set_draining(&self, mailbox: &Mailbox, draining: bool) {
        mailbox.takes_sessions.store(!draining, Ordering::Relaxed);
        self.work.notify_one();
    }

    /// Adds or replaces an agent's attached worker, or with `None` removes it.
    pub(crate) fn set_worker(&self, mailbox: &Mailbox, id: ConnectionId, worker: Option<Worker>) {
        let arrived = worker.as_ref().filter(|worker| !worker.is_leaving).map(|worker| Arc::clone(&worker.service));
        mailbox.connections().set(id, worker);
        if let Some(service) = arrived {
            self.rollouts.arrive(&service);
        }
        self.rollouts.changes.send_replace(());
        self.work.notify_one();
    }

    /// The services that have a worker which takes sessions, once for each agent.
    pub(crate) fn services(&self) -> Vec<Arc<Service>> {
        let mut services = self.services_for_trials();
        services.retain(|service| service.candidate.is_none());
        services
    }

    /// The services that are down, as the agents have been told.
    pub(crate) fn outages(&self) -> Arc<Outages> {
        Arc::clone(&self.rollouts.outages.borrow())
    }

    pub(crate) fn set_outages(&self, outages: Outages) {
        let earlier = self.outages();
        if *earlier == outages {
            return;
        }
        // A trial that has lacked a service need not wait for its retry.
        let is_outdated =
            |it: &Stranded| !it.differs && it.halt.is_none() && earlier.services(&it.app) != outages.services(&it.app);
        self.rollouts.stranded().retain(|_, stranded| !is_outdated(stranded));
        self.rollouts.outages.send_replace(Arc::new(outages));
        self.work.notify_one();
    }

    /// Like [`Notifications::services`], but with the candidates.
    pub(crate) fn services_for_trials(&self) -> Vec<Arc<Service>> {
        lock(&self.hosts).values().flat_map(|mailbox| mailbox.connections().services().to_vec()).collect()
    }

    /// Every attached worker that is not a candidate, once for each of its agents.
    pub(crate) fn workers(&self) -> Vec<(Host, Worker)> {
        let mut workers = Vec::new();
        for (host, mailbox) in &*lock(&self.hosts) {
            workers.extend(mailbox.connections().workers().values().map(|worker| (host.clone(), worker.clone())));
        }
        workers.retain(|(_, worker)| worker.service.candidate.is_none());
        workers
    }

    pub(crate) fn is_connected(&self, host: &Host) -> bool {
        lock(&self.hosts).contains_key(host)
    }

    pub(crate) fn detach(&self, host: &Host, mailbox: &Arc<Mailbox>) {
        let mut hosts = lock(&self.hosts);
        if hosts.get(host).is_some_and(|current| Arc::ptr_eq(current, mailbox)) {
            hosts.remove(host);
        }
    }

    /// The agents that have a stream to this node and take sessions.
    pub(crate) fn hosts(&self) -> Vec<Offer> {
        let hosts = lock(&self.hosts);
        let willing = hosts.iter().filter(|(_, mailbox)| mailbox.takes_sessions.load(Ordering::Relaxed));
        willing
            .map(|(host, mailbox)| Offer {
                host: host.clone(),
                resources: lock(&mailbox.resources).clone(),
                services: Some(mailbox.connections().services()),
            })
            .collect()
    }
}
