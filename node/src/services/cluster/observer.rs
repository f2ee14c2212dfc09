//! A read-only view of a running node: its metrics and readiness.
//!
//! Invariant: an observer holds only a weak reference, because a stopping node waits until its log is released.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use rekindle_proto::convert::view;
use rekindle_proto::v1;
use rekindle_proto::v1::session_event::Kind;
use rekindle_statemachine::access::Access;
use rekindle_statemachine::events::{EmittedEvent, SessionEventKind};
use tokio::time::Instant;

use super::keys::{self, PeerKeys};
use super::replication::ReplicationWatch;
use super::verdict::{self, CommitWatch};
use crate::leases::Leases;
use crate::raft::consensus::Consensus;
use crate::raft::consensus::inspection::{LoggedEntry, RaftStatus};
use crate::services::apps::sessions::search::open_steps_by_app;
use crate::services::apps::workers::status::apps_without_workers;
use crate::state::app_metrics::retry_candidates;
use crate::state::capacity::Capacity;
use crate::state::journal::{Compacted, Event};
use crate::state::metrics::{AppFigures, GaugeValues};
use crate::state::replica::Replica;

/// A weak handle for observing a node. Cheap to clone.
#[derive(Clone)]
pub struct Observer(Weak<Observed>);

pub(crate) struct Observed {
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) capacity: Capacity,
    pub(super) data_dir: PathBuf,
    pub(super) commits: CommitWatch,
    pub(super) replication: ReplicationWatch,
    pub(super) peer_keys: PeerKeys,
}

/// A completed recovery, after which the session runs again.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// Name of the session.
    pub session: String,
    /// The session's generation.
    pub generation: u64,
    /// When the session started, in milliseconds of cluster time.
    pub started_at_ms: u64,
    /// The session's age. The recovery's times are relative to the session's start.
    pub age: Duration,
    /// Name of its protocol.
    pub protocol: String,
    /// The details of the recovery.
    pub recovery: v1::Recovery,
}

impl Observed {
    pub(crate) fn new(
        consensus: Consensus,
        replica: Arc<Replica>,
        leases: Arc<Leases>,
        capacity: Capacity,
        data_dir: &Path,
    ) -> Self {
        let data_dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        Observed {
            consensus,
            replica,
            leases,
            capacity,
            data_dir,
            commits: CommitWatch::default(),
            replication: ReplicationWatch::default(),
            peer_keys: PeerKeys::default(),
        }
    }

    fn recovered(&self, emitted: &EmittedEvent) -> Option<Recovered> {
        if !matches!(emitted.event.kind, SessionEventKind::Resumed { .. }) || self.consensus.leading().is_err() {
            return None;
        }
        // A session's initial launch maps to a different kind of event.
        let Kind::Resumed(recovery) = view::emitted(&self.replica.view(), emitted).kind? else { return None };
        (!recovery.forgotten).then(|| Recovered {
            session: emitted.session.0.clone(),
            generation: emitted.generation.0,
            started_at_ms: emitted.started.0,
            age: Duration::from_millis(self.replica.entry_time().0.saturating_sub(emitted.started.0)),
            protocol: emitted.image().name.clone(),
            recovery,
        })
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observer")
    }
}

impl Observer {
    pub(crate) fn of(observed: &Arc<Observed>) -> Self {
        Observer(Arc::downgrade(observed))
    }

    /// The node's metrics in the Prometheus text format; empty once it has stopped.
    pub fn metrics(&self) -> String {
        let Some(observed) = self.0.upgrade() else { return String::new() };
        let Observed { consensus, replica, leases, capacity, .. } = &*observed;
        // These metrics are also updated while entries are applied.
        let (now, of_sessions) = (replica.now(), replica.metrics().sessions());
        let leads = consensus.leading().is_ok();
        let stranded = if leads { replica.apps().rollouts.stranded_by_app() } else { <_>::default() };
        let outdated = if leads { replica.apps().rollouts.outdated_services() } else { <_>::default() };
        replica.metrics().apps().observe_services(outdated);
        let unserved = if leads { apps_without_workers(replica) } else { <_>::default() };
        let (applied, view, apps, active) = replica.with_state(|state, applied| {
            of_sessions.observe(state, now);
            replica.metrics().apps().observe(state, &stranded, &unserved);
            (applied, state.view(), AppFigures::of(state, capacity), retry_candidates(state))
        });
        replica.metrics().apps().observe_retries(view.apps(), &active, now);
        // A node that cannot read its history reports that itself.
        let open_steps = leads.then(|| open_steps_by_app(view.apps(), consensus.history()).ok()).flatten();
        replica.metrics().apps().observe_open_steps(view.apps(), &open_steps.unwrap_or_default());
        of_sessions.set_paused_deployments(view.sessions().filter(|session| session.paused.is_some()).count());
        let sessions = view.sessions().count();
        drop(view);
        let lease_ages = if leads { leases.ages(Instant::now()) } else { Vec::new() };
        let takes_work = consensus.takes_work().is_ok();
        let problems = verdict::verdict(&observed, None).problems;
        replica.metrics().text(GaugeValues {
            progress: consensus.progress(),
            leads: leads && consensus.has_quorum().is_ok(),
            can_work: leads && problems.iter().all(|problem| !problem.outage),
            problems: verdict::CODES.map(|code| (code, problems.iter().any(|problem| problem.code == code))).to_vec(),
            applied,
            sessions,
            apps,
            takes_work,
            queues: consensus.queues(),
            lease_ages,
            keys: keys::processes(&observed).into_iter().map(|it| (it.kind, it.name, it.fingerprint)).collect(),
        })
    }

    /// Streams the recoveries that complete from now on while this node leads, even if they began under another leader.
    /// A slow consumer misses some.
    pub fn recoveries(&self) -> impl Stream<Item = Recovered> + Send + use<> {
        let replica = self.0.upgrade().map(|observed| Arc::clone(&observed.replica));
        let begin = replica.map(|replica| (self.clone(), replica.journal(), *replica.applied().borrow()));
        let some = stream::unfold(begin, async |place| {
            let (observer, mut journal, after) = place?;
            let noted = journal.borrow_and_update().after(after, false);
            let (noted, after) = noted.map_or_else(|Compacted(until)| (Vec::new(), until), |noted| (noted, after));
            if noted.is_empty() {
                journal.changed().await.ok()?;
            }
            let node = observer.0.upgrade()?;
            let emitted =
                noted.iter().filter_map(|(_, it)| if let Event::Deployment(it) = it { Some(it) } else { None });
            let recovered: Vec<_> = emitted.filter_map(|emitted| node.recovered(emitted)).collect();
            let after = noted.last().map_or(after, |(index, _)| *index);
            Some((stream::iter(recovered), Some((observer, journal, after))))
        });
        some.flatten()
    }

    /// The node's Raft status; `None` once it has stopped.
    pub fn now(&self) -> Option<RaftStatus> {
        self.0.upgrade().map(|observed| observed.consensus.now())
    }

    /// The node's available log entries from index `from` on.
    pub fn log(&self, from: u64) -> io::Result<Vec<LoggedEntry>> {
        self.0.upgrade().map_or(Ok(Vec::new()), |observed| observed.consensus.logged(from))
    }

    /// The last applied index and the digest of the state at it; `None` once the node has stopped.
    pub fn digest(&self) -> Option<(u64, [u8; 32])> {
        let observed = self.0.upgrade()?;
        Some(observed.replica.with_state(|state, applied| (applied, state.digest())))
    }

    /// Whether the cluster can work, as far as this node knows; `None` once it has stopped.
    pub(crate) fn verdict(&self, caller: &Access) -> Option<v1::ClusterVerdict> {
        self.0.upgrade().map(|observed| verdict::verdict(&observed, Some(caller)))
    }

    /// Fails with the reason if the node cannot serve requests now.
    pub fn ready(&self) -> Result<(), String> {
        let observed = self.0.upgrade().ok_or("it is stopping")?;
        observed.consensus.ready()
    }
}
