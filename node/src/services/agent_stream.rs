//! The leader's end of an agent's stream for applications: proposes its reports, and sends it directives made from the state.
//!
//! Invariants
//! * a stream begins with every session that is assigned or delegated to the agent, and then the list of them;
//! * a report whose outcome is unknown ends the stream; the agent repeats it on the next one;
//! * an agent has at most one stream.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{BoxStream, FuturesUnordered};
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::Command;
use rekindle_model::directive::attachment::{ConnectionId, WorkerClaim, WorkerGrant, WorkerRefusal};
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::Generation;
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_proto::batches::{self, Assembler};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1::{self, BatchPiece};
use rekindle_state::entry::EntryCommand;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use crate::leader::blobs::stores::StoreStream;
use crate::leader::directives::Directives;
use crate::leader::handle::ClusterHandle;
use crate::leader::workers::claims;
use crate::raft::consensus::{Consensus, Leadership};
use crate::state::notifications::{Changes, Mailbox};
use crate::state::replica::Replica;
use crate::state::workers::Worker;

/// Capacity of the queue of batch pieces to one agent.
const OUTGOING_CAPACITY: usize = 16;
/// Sessions in one batch of directives.
const BATCH: usize = 64;
/// How often the tokens of attached workers are checked for revocation.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct AgentStreams {
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) cluster: Arc<ClusterHandle>,
}

impl v1::app_hosts_server::AppHosts for AgentStreams {
    type HostStream = BoxStream<'static, Result<BatchPiece, Status>>;
    type ValuesStream = Self::HostStream;

    async fn host(&self, request: Request<Streaming<BatchPiece>>) -> Result<Response<Self::HostStream>, Status> {
        let term = self.consensus.leading()?;
        let mut incoming = request.into_inner();
        let first = incoming.message().await?.map(|piece| Assembler::default().add(&piece)).transpose()?.flatten();
        let Some([ToLeader::Hello(host)]) = first.as_deref() else {
            return Err(Status::invalid_argument("the stream must begin with a hello"));
        };
        self.consensus.read_barrier().await?;
        if !self.replica.machine().holds_lease(host) {
            return Err(RequestError::from(Rejection::UnknownAgent(host.agent.clone())).into());
        }
        let (outgoing, pieces) = mpsc::channel(OUTGOING_CAPACITY);
        let mailbox = self.replica.notifications().attach(host.clone());
        let stream = AgentStream {
            service: self.clone(),
            directives: Directives::new(host.clone()).with_public_url(self.cluster.public_url.clone()),
            host: host.clone(),
            mailbox,
            outgoing,
        };
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(stream.run(incoming, term)));
        Ok(Response::new(ReceiverStream::new(pieces).map(Ok).boxed()))
    }

    async fn values(&self, request: Request<Streaming<BatchPiece>>) -> Result<Response<Self::ValuesStream>, Status> {
        let term = self.consensus.leading()?;
        let (stream, pieces) = StoreStream::new(self.consensus.clone(), Arc::clone(&self.replica));
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(stream.run(request.into_inner(), term)));
        Ok(Response::new(pieces))
    }
}

struct AgentStream {
    service: AgentStreams,
    host: Host,
    mailbox: Arc<Mailbox>,
    outgoing: mpsc::Sender<BatchPiece>,
    directives: Directives,
}

impl Drop for AgentStream {
    fn drop(&mut self) {
        self.service.replica.notifications().detach(&self.host, &self.mailbox);
    }
}

impl AgentStream {
    async fn run(mut self, incoming: Streaming<BatchPiece>, term: u64) {
        let mut leadership = self.service.consensus.leadership();
        let deposed = async { drop(leadership.wait_for(|now| *now != Leadership::Leading { term }).await) };
        let mailbox = Arc::clone(&self.mailbox);
        tokio::select! {
            biased;
            () = deposed => {}
            () = mailbox.replaced.notified() => {}
            _ = self.serve(incoming) => {}
        }
    }

    /// Returns when the stream cannot continue.
    async fn serve(&mut self, mut incoming: Streaming<BatchPiece>) -> Option<()> {
        let mut clock_checks = self.service.replica.clock_check().completions();
        let mut outages = self.service.replica.notifications().rollouts.outages.subscribe();
        self.send_time().await?;
        self.send_outages().await?;
        let sessions: BTreeSet<Generation> = self.service.replica.machine().index().involving(&self.host).collect();
        self.direct(Changes { sessions: sessions.clone(), revisions: true, ..Changes::default() }).await?;
        self.send(&[ToAgent::Synchronized(sessions)]).await?;
        let apps = self.service.replica.machine().state().apps().clone();
        let sessions = apps.remnants().filter(|(_, host)| **host == self.host).map(|(session, _)| session).collect();
        drop(apps);
        self.direct(Changes { sessions, ..Changes::default() }).await?;
        let (mut assembler, mut proposals, mailbox) =
            (Assembler::default(), FuturesUnordered::new(), Arc::clone(&self.mailbox));
        let mut token_checks = interval(TOKEN_CHECK_INTERVAL);
        token_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let has_workers = !mailbox.connections().workers().is_empty();
            tokio::select! {
                biased;
                _ = token_checks.tick(), if has_workers => self.dismiss_revoked().await?,
                Ok(()) = clock_checks.changed() => self.send_time().await?,
                Ok(()) = outages.changed() => self.send_outages().await?,
                Some(answers) = proposals.next() => {
                    let answers: Option<Vec<ToAgent>> = answers;
                    self.send(&answers?).await?;
                }
                changes = mailbox.next() => self.direct(changes).await?,
                piece = incoming.message() => {
                    let Some(messages) = assembler.add(&piece.ok()??).ok()? else { continue };
                    let (commands, answers) = self.sort(messages);
                    if !answers.is_empty() {
                        self.send(&answers).await?;
                    }
                    if !commands.is_empty() {
                        // Proposals that waited separately could enter the log in another order.
                        self.service.consensus.await_clock().await.ok()?;
                        proposals.push(propose(self.service.consensus.clone(), commands));
                    }
                }
            }
        }
    }

    /// Handles the messages that need no log entry, such as stream items, and returns commands for the others with the answers so far.
    fn sort(&self, messages: Vec<ToLeader>) -> (Vec<Command>, Vec<ToAgent>) {
        let mut answers = Vec::new();
        let (replica, mut commands) = (&self.service.replica, Vec::new());
        for message in messages {
            match message {
                // A rejected entry stays in the log, so it would bring back the values of a session that was terminated and erased.
                ToLeader::Report(report) if replica.machine().state().apps().session(report.session).is_none() => {
                    answers.push(ToAgent::Revoke { session: report.session, epoch: Some(report.epoch) });
                }
                ToLeader::Report(report) => commands.push(Command::Report(report)),
                ToLeader::Delegation(id, stage) => commands.push(Command::Delegation(id, stage)),
                ToLeader::Stream(session, event) if self.directives.is_assigned(session) => {
                    let now = replica.now();
                    replica.notifications().stream(replica.machine().state().apps(), session, event, now);
                }
                ToLeader::Vacated(session) => commands.push(Command::Vacated(session, self.host.clone())),
                ToLeader::Resources(resources) => self.mailbox.declare(resources),
                ToLeader::Draining(draining) => replica.notifications().set_draining(&self.mailbox, draining),
                ToLeader::Finding { revision, session, finding } => {
                    replica.notifications().rollouts.end_trial(revision, session);
                    self.mailbox.trials().answer(revision, session, finding.as_ref());
                }
                ToLeader::Waits { revision, session, records } => {
                    replica.notifications().rollouts.note_waits(revision, session, records);
                }
                ToLeader::Worker(id, Some(claim)) => answers.push(self.admit(id, *claim)),
                ToLeader::Worker(id, None) => replica.notifications().set_worker(&self.mailbox, id, None),
                ToLeader::Stream(..) | ToLeader::Hello(_) => {}
            }
        }
        (commands, answers)
    }

    fn admit(&self, id: ConnectionId, claim: WorkerClaim) -> ToAgent {
        let replica = &self.service.replica;
        let admitted = claims::admit(&replica.machine(), claim, replica.clock().now().0);
        self.grant(id, admitted)
    }

    fn grant(&self, id: ConnectionId, admitted: Result<Worker, WorkerRefusal>) -> ToAgent {
        let AgentStreams { replica, cluster, .. } = &self.service;
        replica.notifications().set_worker(&self.mailbox, id, admitted.clone().ok());
        let lease_ms = cluster.worker_lease().as_millis().try_into().unwrap_or(u64::MAX);
        ToAgent::Worker(
            id,
            admitted.map(|worker| WorkerGrant { service: Arc::unwrap_or_clone(worker.service), lease_ms }),
        )
    }

    /// Tells the agent what a change of a rollout means for its workers.
    async fn renew_grants(&self) -> Option<()> {
        let workers = self.mailbox.connections().workers().clone();
        for (id, worker) in workers {
            let service = Arc::new(claims::granted(&self.service.replica.machine(), &worker.service));
            if service != worker.service {
                self.send(&[self.grant(id, Ok(Worker { service, ..worker }))]).await?;
            }
        }
        Some(())
    }

    async fn dismiss_revoked(&self) -> Option<()> {
        let replica = &self.service.replica;
        let workers = self.mailbox.connections().workers().clone();
        for (id, worker) in workers {
            let served = (worker.service.app.as_str(), &worker.service.roles);
            let verdict = claims::authorize(&replica.machine(), &worker.bearer, served, replica.clock().now().0);
            if let Err(refusal) = verdict {
                replica.notifications().set_worker(&self.mailbox, id, None);
                self.send(&[ToAgent::Worker(id, Err(refusal))]).await?;
            }
        }
        Some(())
    }

    async fn direct(&mut self, mut changes: Changes) -> Option<()> {
        let level = self.service.replica.machine().state().level();
        let sessions: Vec<Generation> = changes.sessions.into_iter().collect();
        for batch in sessions.chunks(BATCH) {
            // Under the lock, large journals would block apply. Beside a clone of the state, an entry would copy the whole
            // session that it changes, such as a parent for each of its children.
            let drafts = self.directives.draft(self.service.replica.machine().state().apps(), batch);
            let mut directives = self.directives.complete(drafts);
            for directive in &mut directives {
                directive.adapt_to(level);
            }
            self.send(&directives).await?;
        }
        let ended = changes.terminated.into_iter().map(Some).chain(changes.has_erasure.then_some(None));
        let directives: Vec<_> = ended.map(ToAgent::DiscardParked).collect();
        for batch in directives.chunks(BATCH) {
            self.send(batch).await?;
        }
        for trial in &mut changes.trials {
            trial.adapt_to(level);
        }
        for batch in changes.trials.chunks(BATCH) {
            self.send(batch).await?;
        }
        if changes.revisions {
            self.renew_grants().await?;
            let directives = {
                let machine = self.service.replica.machine();
                self.directives.for_revisions(machine.state().apps(), machine.index())
            };
            for directive in directives {
                self.send(&[directive]).await?;
            }
        }
        Some(())
    }

    async fn send_outages(&self) -> Option<()> {
        self.send(&[ToAgent::Outages(Arc::unwrap_or_clone(self.service.replica.notifications().outages()))]).await
    }

    /// Sends the time of applications, if it has been checked.
    async fn send_time(&self) -> Option<()> {
        let AgentStreams { consensus, replica, .. } = &self.service;
        let term = consensus.leading().ok()?;
        if replica.clock_check().is_valid(term) {
            self.send(&[ToAgent::Time(replica.now())]).await?;
        }
        Some(())
    }

    async fn send(&self, directives: &[ToAgent]) -> Option<()> {
        for piece in batches::split(directives) {
            self.outgoing.send(piece).await.ok()?;
        }
        Some(())
    }
}

/// Proposes the commands. Returns the replies to the reports among them, or `None` if any outcome is unknown.
async fn propose(consensus: Consensus, commands: Vec<Command>) -> Option<Vec<ToAgent>> {
    let name = |command: &Command| match command {
        Command::Report(report) => Some((report.session, report.epoch, report.sequence)),
        _ => None,
    };
    let names: Vec<_> = commands.iter().map(name).collect();
    let commands = commands.into_iter().map(|command| (None, EntryCommand::Engine(command))).collect();
    let replies = consensus.commit_grouped(commands).await.ok()?;
    let mut answers = Vec::new();
    for (name, reply) in names.into_iter().zip(replies) {
        let Some((session, epoch, sequence)) = name else { continue };
        answers.push(match reply {
            // Its batch could not take it, so the agent has to repeat it.
            EntryReply::Rejected(Rejection::Refused(Refusal::StaleLookup)) => return None,
            EntryReply::Rejected(_) => ToAgent::Revoke { session, epoch: Some(epoch) },
            _ => ToAgent::Acknowledge { session, epoch, sequence },
        });
    }
    Some(answers)
}
