//! Implements `Observer`, a read-only handle to a running node: its metrics, readiness, Raft status, log entries and recoveries.
//!
//! Invariant: an observer holds only a weak reference, because a stopping node waits until its log is released.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::{fmt, io};

use futures::{Stream, StreamExt, stream};
use rekindle_model::cluster::access::Access;
use rekindle_model::effect::Kind;
use rekindle_proto::v1;
use tokio::time::Instant;

use super::keys::{self, PeerKeys};
use super::replication::ReplicationWatch;
use super::verdict::{self, CommitWatch};
use crate::leader::queries::search::open_steps_by_app;
use crate::leader::workers::awaited;
use crate::leader::workers::status::apps_without_workers;
use crate::leases::Leases;
use crate::raft::consensus::Consensus;
use crate::raft::consensus::inspection::{LoggedEntry, RaftStatus};
use crate::state::capacity::Capacity;
use crate::state::journal::{Compacted, IndexedEvent};
use crate::state::metrics::apps::retry_candidates;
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

/// A recovery that the cluster has recorded.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The id of the session.
    pub session: String,
    /// The session's generation.
    pub generation: u64,
    /// The app, or `APP.WORKFLOW`.
    pub app: String,
    /// The role that failed; `None` if the session's agent was lost.
    pub role: Option<String>,
    /// The index of the entry that recorded it.
    pub revision: u64,
}

fn recovered((revision, event): &IndexedEvent) -> Option<Recovered> {
    let Kind::Recovery { role, .. } = &event.kind else { return None };
    Some(Recovered {
        session: event.id.0.clone(),
        generation: event.generation.0,
        app: event.app.clone(),
        role: role.clone(),
        revision: *revision,
    })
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
        let stranded = if leads { replica.notifications().rollouts.stranded_by_app() } else { <_>::default() };
        let outdated = if leads { replica.notifications().rollouts.outdated_services() } else { <_>::default() };
        replica.metrics().apps().observe_services(outdated);
        replica.metrics().apps().observe_awaited(if leads { awaited::count(replica) } else { <_>::default() });
        let unserved = if leads { apps_without_workers(replica) } else { <_>::default() };
        let (applied, view, apps, active) = replica.with_machine(|machine, applied| {
            of_sessions.observe(machine, now);
            replica.metrics().apps().observe(machine, &stranded, &unserved);
            (applied, machine.state().clone(), AppFigures::of(machine, capacity), retry_candidates(machine))
        });
        replica.metrics().apps().observe_retries(view.apps(), &active, now);
        // A node that cannot read its history reports that itself.
        let open_steps = leads.then(|| open_steps_by_app(view.apps(), consensus.history()).ok()).flatten();
        replica.metrics().apps().observe_open_steps(view.apps(), &open_steps.unwrap_or_default());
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
            apps,
            takes_work,
            queues: consensus.queues(),
            lease_ages,
            keys: keys::processes(&observed).into_iter().map(|it| (it.kind, it.name, it.fingerprint)).collect(),
        })
    }

    /// Streams the recoveries that are recorded from now on while this node leads. A slow consumer misses some.
    pub fn recoveries(&self) -> impl Stream<Item = Recovered> + Send + use<> {
        let replica = self.0.upgrade().map(|observed| Arc::clone(&observed.replica));
        let begin = replica.map(|replica| (self.clone(), replica.journal(), *replica.applied().borrow()));
        let some = stream::unfold(begin, async |place| {
            let (observer, mut journal, after) = place?;
            let noted = journal.borrow_and_update().after(after);
            let (noted, after) = noted.map_or_else(|Compacted(until)| (Vec::new(), until), |noted| (noted, after));
            if noted.is_empty() {
                journal.changed().await.ok()?;
            }
            let leads = observer.0.upgrade()?.consensus.leading().is_ok();
            let recoveries: Vec<_> = noted.iter().filter(|_| leads).filter_map(recovered).collect();
            let after = noted.last().map_or(after, |(index, _)| *index);
            Some((stream::iter(recoveries), Some((observer, journal, after))))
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
        Some(observed.replica.with_machine(|state, applied| (applied, state.state().digest())))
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
