//! Serves the RPCs that wait for a session's result, or stream its changes, outputs, provisional output or log. Each is woken only by
//! entries of its own session, and reads from the state when the client is ready, so a slow client blocks nothing.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use rekindle_model::directive::StreamEvent;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::session::Outputs;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::values::payload::Payload;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_state::history;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::access::authorization::Caller;
use crate::leader::handle::{ClusterHandle, stopping, unreadable};
use crate::leader::queries::lookup::{self, Found};
use crate::leader::queries::waiting;
use crate::leader::workers::status;
use crate::raft::consensus::Leadership;
use crate::runtime::lock;
use crate::runtime::threads::run_blocking;
use crate::state::notifications::{Interest, Subscription};

/// How long a leader without a quorum holds a wait. Clients take a wait of this length as a sign that the cluster is reachable, so they
/// try another node without giving up.
const ISOLATED_WAIT: Duration = Duration::from_secs(7);
const MAX_ABANDONED_WAITS: usize = 65_536;
/// How often a wait for an idle session checks that its token is still valid.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Follower {
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    id: SessionId,
    pub(crate) generation: Generation,
    changes: Subscription,
    leadership: watch::Receiver<Leadership>,
}

impl Follower {
    /// Unless `fresh` is set, skips the read barrier for a session that this node already has: later changes are delivered anyway.
    pub(crate) async fn new(
        cluster: Arc<ClusterHandle>,
        caller: Caller,
        id: String,
        fresh: bool,
    ) -> Result<Self, RequestError> {
        let id = SessionId(id);
        cluster.consensus.leading()?;
        let known =
            cluster.replica.machine().state().apps().find(&id).map(|session| session.generation).filter(|_| !fresh);
        let generation = if let Some(generation) = known {
            generation
        } else {
            cluster.consensus.read_barrier().await?;
            lookup::generation(&cluster, &id, None)?
        };
        Ok(Follower::of(cluster, caller, id, generation))
    }

    pub(super) fn of(cluster: Arc<ClusterHandle>, caller: Caller, id: SessionId, generation: Generation) -> Self {
        let leadership = cluster.consensus.leadership();
        let changes = cluster.replica.notifications().subscribe(generation, Interest::All);
        Follower { cluster, caller, id, generation, changes, leadership }
    }

    /// From now on, only the session's end or pause counts as a change.
    fn until_halt(self) -> Self {
        Follower { changes: self.cluster.replica.notifications().subscribe(self.generation, Interest::Halt), ..self }
    }

    pub(crate) async fn look(&self) -> Result<Found, RequestError> {
        self.caller.check_session_access(&self.id.0)?;
        lookup::find(&self.cluster, &self.id, Some(self.generation)).await
    }

    /// Like [`Follower::look`], but reuses an earlier result for a finished session, which may have come from the blob store.
    async fn look_again(&self, finished: Option<Found>) -> Result<Found, RequestError> {
        let Some(finished) = finished else { return self.look().await };
        self.caller.check_session_access(&self.id.0)?;
        lookup::generation(&self.cluster, &self.id, Some(self.generation)).map(|_| finished)
    }

    /// Waits for the session to change. Fails if this node loses its leadership or its quorum, so that the client finds the new leader,
    /// and if the caller's token is revoked or expires.
    pub(crate) async fn changed(&mut self) -> Result<(), RequestError> {
        let deposed = async { drop(self.leadership.wait_for(|now| !matches!(now, Leadership::Leading { .. })).await) };
        tokio::select! {
            biased;
            () = self.changes.changed() => Ok(()),
            () = deposed => Err(self.cluster.consensus.not_leading()),
            () = stays_isolated(self.cluster.consensus.isolation()) => Err(self.cluster.consensus.not_leading()),
            () = self.cluster.stop.cancelled() => Err(stopping()),
            refusal = loses_access(&self.caller), if self.caller.has_token() => Err(refusal),
        }
    }

    /// The items that `read` returns, until it has no more and the session has finished or `follow` is false.
    fn stream<T: Send + 'static>(
        self,
        follow: bool,
        read: impl FnMut(&ClusterHandle, &Found) -> Result<Vec<T>, RequestError> + Send + 'static,
    ) -> BoxStream<'static, Result<T, Status>> {
        let batches =
            stream::try_unfold((self, read, None), move |(mut follower, mut read, mut finished)| async move {
                loop {
                    let found = follower.look_again(finished).await?;
                    let items = read(&follower.cluster, &found)?;
                    finished = Some(found).filter(|found| found.unfinished().is_none());
                    if !items.is_empty() {
                        return Ok(Some((stream::iter(items.into_iter().map(Ok)), (follower, read, finished))));
                    }
                    if !follow || finished.is_some() {
                        return Ok::<_, Status>(None);
                    }
                    follower.changed().await?;
                }
            });
        batches.try_flatten().boxed()
    }
}

async fn loses_access(caller: &Caller) -> RequestError {
    loop {
        sleep(TOKEN_CHECK_INTERVAL).await;
        if let Err(refusal) = caller.access() {
            return refusal;
        }
    }
}

async fn stays_isolated(mut isolation: watch::Receiver<bool>) {
    while isolation.wait_for(|is_isolated| *is_isolated).await.is_ok() {
        if timeout(ISOLATED_WAIT, isolation.wait_for(|is_isolated| !is_isolated)).await.is_err() {
            return;
        }
    }
}

pub(crate) async fn wait(
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    request: v1::AppWaitRequest,
) -> Result<v1::AppSession, RequestError> {
    let mut follower = Follower::new(cluster, caller, request.id, false).await?.until_halt();
    loop {
        // Most waits are for sessions that are far from their end, and whose pasts need not be read.
        let phase = follower
            .cluster
            .replica
            .machine()
            .state()
            .apps()
            .session(follower.generation)
            .map(|it| it.lifecycle.phase.clone());
        if phase.is_some_and(|phase| !request.or_paused || phase != Phase::Paused) {
            follower.caller.check_session_access(&follower.id.0)?;
            OpenWait::until_changed(&mut follower).await?;
            continue;
        }
        let found = follower.look().await?;
        if matches!(&found, Found::Finished(record) if record.0.id != follower.id) {
            // The caller's signal may be among those that the next session has taken over.
            follower = Follower::new(follower.cluster, follower.caller, follower.id.0, false).await?.until_halt();
            continue;
        }
        if found.unfinished().is_none_or(|session| request.or_paused && session.lifecycle.phase == Phase::Paused) {
            let (summary, details) = (found.summary(), found.into_details());
            return Ok(if request.details {
                convert::session(summary, details)
            } else {
                convert::outcome(summary, details)
            });
        }
        drop(found);
        OpenWait::until_changed(&mut follower).await?;
    }
}

/// Sends a client that polls to another node if this leader has no quorum. Such a client gives up before [`ISOLATED_WAIT`] and would
/// never see a failure, so the next wait for its session fails at once.
struct OpenWait {
    cluster: Arc<ClusterHandle>,
    session: Generation,
    is_abandoned: bool,
}

impl OpenWait {
    async fn until_changed(follower: &mut Follower) -> Result<(), RequestError> {
        let mut wait = OpenWait::begin(follower)?;
        let changed = follower.changed().await;
        wait.is_abandoned = false;
        changed
    }

    fn begin(follower: &Follower) -> Result<Self, RequestError> {
        let (cluster, session) = (Arc::clone(&follower.cluster), follower.generation);
        if *cluster.consensus.isolation().borrow()
            && lock(&cluster.replica.notifications().abandoned_waits).remove(&session)
        {
            return Err(cluster.consensus.not_leading());
        }
        Ok(OpenWait { cluster, session, is_abandoned: true })
    }
}

impl Drop for OpenWait {
    fn drop(&mut self) {
        if self.is_abandoned && *self.cluster.consensus.isolation().borrow() {
            let mut sessions = lock(&self.cluster.replica.notifications().abandoned_waits);
            if sessions.len() >= MAX_ABANDONED_WAITS {
                sessions.pop_first();
            }
            sessions.insert(self.session);
        }
    }
}

pub(crate) async fn changes(
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    request: v1::AppGetRequest,
) -> Result<BoxStream<'static, Result<v1::AppSession, Status>>, RequestError> {
    let access = caller.access()?;
    let (follower, mut last) = (Follower::new(cluster, caller, request.id, true).await?, None);
    Ok(follower.stream(true, move |cluster, found| {
        let mut session =
            v1::AppSession { input: None, result: None, ..convert::session(found.summary(), found.details()) };
        status::explain(&cluster.replica, &mut session);
        let questions: Vec<_> = session.roles.iter().map(|role| (role.question.clone(), role.waits.clone())).collect();
        let reason = session.reason.clone();
        waiting::describe(&cluster.replica, &access, &mut session);
        let now =
            Some((session.status, reason, session.paused_descendant.clone(), questions, session.recoveries.clone()));
        Ok(if std::mem::replace(&mut last, now) == last { Vec::new() } else { vec![session] })
    }))
}

pub(crate) async fn outputs(
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    request: v1::AppOutputsRequest,
) -> Result<BoxStream<'static, Result<v1::AppOutput, Status>>, RequestError> {
    let follower = Follower::new(cluster, caller, request.id, true).await?;
    let (role, mut after) = (follower.look().await?.role(&request.role)?, request.after);
    Ok(follower.stream(request.follow, move |cluster, found| {
        let recent = found.outputs(role);
        let mut older = None;
        while older.is_none() && after < recent.before() && !found.is_stored() {
            let chunk = chunk(cluster, found.generation(), role, after + 1)?;
            if chunk.recent.is_empty() {
                after = chunk.count;
            } else {
                older = Some(chunk);
            }
        }
        let output =
            |(number, payload): (u64, &Payload)| v1::AppOutput { number, payload: Some(payload.clone().into()) };
        let outputs: Vec<_> = older.as_ref().unwrap_or(recent).after(after).map(output).collect();
        after = outputs.last().map_or(after, |last| last.number);
        Ok(outputs)
    }))
}

/// The stored chunk that holds this output. An empty one stands for the outputs that were deleted before an import.
fn chunk(cluster: &ClusterHandle, session: Generation, role: RoleId, number: u64) -> Result<Outputs, RequestError> {
    let [from, to] = [number, u64::MAX].map(|number| history::outputs_key(session, role, number));
    let first = run_blocking(|| cluster.consensus.history().scan(&from, &to, 1)).map_err(unreadable)?.pop();
    let chunk: Option<Outputs> = first.map(|(_, value)| history::decode(&value)).transpose().map_err(unreadable)?;
    let chunk = chunk.filter(|chunk| chunk.before() < number || (chunk.recent.is_empty() && chunk.count >= number));
    chunk.ok_or_else(|| unreadable(format!("output {number} is missing")))
}

pub(crate) async fn provisional(
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    request: v1::AppStreamRequest,
) -> Result<BoxStream<'static, Result<v1::AppStreamEvent, Status>>, RequestError> {
    let v1::AppStreamRequest { id, role, mut after, children } = request;
    let follower = Follower::new(cluster, caller, id, false).await?;
    let found = follower.look().await?;
    if children {
        return Ok(with_descendants(follower, role, after));
    }
    found.role(&role)?;
    Ok(follower.stream(true, move |cluster, found| {
        let events = cluster.replica.notifications().streams.after(found.generation(), after);
        after = events.last().map_or(after, |(cursor, _)| *cursor);
        let wanted = events.into_iter().filter(|(_, event)| role.is_empty() || event.role == role);
        Ok(wanted.map(|(cursor, event)| stream_event(cursor, "", event)).collect())
    }))
}

/// Merges the streams of a session and its descendants, until that session has finished. It reads only heads, because a parent is often
/// offloaded while its children run.
fn with_descendants(
    follower: Follower,
    role: String,
    after: u64,
) -> BoxStream<'static, Result<v1::AppStreamEvent, Status>> {
    let changes = follower.cluster.replica.notifications().subscribe(follower.generation, Interest::Family);
    let follower = Follower { changes, ..follower };
    let batches = stream::try_unfold((follower, role, after), |(mut follower, role, mut after)| async move {
        loop {
            let access = follower.caller.access()?;
            let has_finished = follower.cluster.replica.machine().state().apps().session(follower.generation).is_none();
            let mut events = Vec::new();
            for (cursor, descendant, event) in
                follower.cluster.replica.notifications().streams.of_family(follower.generation, after)
            {
                after = cursor;
                let is_covered =
                    descendant.as_ref().is_none_or(|it| access.covers_app_session((&it.app, &it.workflow), &it.id.0));
                if is_covered && (role.is_empty() || event.role == role) {
                    let id = descendant.as_ref().map_or(&follower.id, |it| &it.id);
                    events.push(stream_event(cursor, &id.0, event));
                }
            }
            if !events.is_empty() {
                return Ok(Some((stream::iter(events.into_iter().map(Ok)), (follower, role, after))));
            }
            if has_finished {
                return Ok::<_, Status>(None);
            }
            follower.changed().await?;
        }
    });
    batches.try_flatten().boxed()
}

fn stream_event(cursor: u64, session: &str, event: StreamEvent) -> v1::AppStreamEvent {
    v1::AppStreamEvent {
        cursor,
        session: session.to_owned(),
        role: event.role,
        scope: event.scope,
        index: event.index,
        retracted: event.payload.is_none(),
        payload: event.payload.map(Into::into),
    }
}

pub(crate) async fn logs(
    cluster: Arc<ClusterHandle>,
    caller: Caller,
    request: v1::AppLogsRequest,
) -> Result<BoxStream<'static, Result<v1::AppLogLine, Status>>, RequestError> {
    let follower = Follower::new(cluster, caller, request.id, true).await?;
    let (names, mut after) = (follower.look().await?.role_names(), request.after);
    Ok(follower.stream(request.follow, move |_, found| {
        let lines = found.log().after(after).map(|(number, line)| v1::AppLogLine {
            number,
            time_ms: line.time.0,
            role: names.get(line.role.index()).cloned().unwrap_or_default(),
            level: line.level.clone(),
            text: line.text.clone(),
        });
        let lines: Vec<_> = lines.collect();
        after = lines.last().map_or(after, |last| last.number);
        Ok(lines)
    }))
}
