//! Handles the messages of an agent that holds a lease: renewals, and reports to be committed.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rekindle_net::backoff::Backoff;
use rekindle_os::load::Load;
use rekindle_proto::convert::request;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1::agent_message::Kind as FromAgent;
use rekindle_proto::v1::node_message::Kind as FromNode;
use rekindle_proto::{payload, v1};
use rekindle_statemachine::command::{AgentReport, Command, Rejection, Reply};
use rekindle_statemachine::ids::{AgentId, AgentInstance, Generation, RequestId};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Streaming;

use super::AgentsService;
use crate::raft::consensus::{Consensus, Leadership};
use crate::runtime::clock::millis;
use crate::state::hub::AgentSender;

/// The most reports of one agent that are submitted together; small enough not to delay other callers.
const BATCH_SIZE: usize = 64;
const BATCH_BYTES: usize = 32 << 10;
/// Further reports wait in the stream.
const MAX_BATCHES_IN_FLIGHT: usize = 16;
/// How long a report is retried while an earlier one, which was temporarily rejected, is missing.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// One attached agent.
pub(super) struct Attached {
    pub(super) service: AgentsService,
    pub(super) agent: AgentId,
    pub(super) instance: AgentInstance,
    /// The key under which its reports wait in the admission queue.
    pub(super) queue_key: Arc<str>,
    pub(super) term: u64,
    pub(super) sender: AgentSender,
}

/// A report from an agent.
struct Report {
    /// The request id as the agent sent it.
    request_id: Vec<u8>,
    id: RequestId,
    command: Command,
    bytes: usize,
}

/// The result of a report.
struct Answered {
    request_id: Vec<u8>,
    answer: Result<Reply, RequestError>,
    /// Kept for a retry. Only outputs are rejected when their predecessor is missing.
    again: Option<(RequestId, Command)>,
}

type Answers = BoxFuture<'static, Vec<Answered>>;
/// Completes when a batch of reports is admitted, with the future of their results.
type Submitting = BoxFuture<'static, Result<Answers, RequestError>>;

impl Attached {
    /// Runs until the agent disconnects, its lease ends, or this node loses leadership or stops.
    pub(super) async fn serve(self, mut inbound: Streaming<v1::AgentMessage>) {
        let mut answers: FuturesUnordered<Answers> = FuturesUnordered::new();
        // The batch that awaits admission. It blocks later reports, but not the replies to earlier ones.
        let mut next: Option<Submitting> = None;
        let mut leadership = self.service.consensus.leadership();
        let term = self.term;
        let deposed = async move {
            // An error means that the node is stopping.
            let _ = leadership.wait_for(|now| *now != Leadership::Leading { term }).await;
        };
        let mut deposed = std::pin::pin!(deposed);
        loop {
            let continues = tokio::select! {
                biased;
                () = self.sender.over().cancelled() => false,
                () = self.service.stop.cancelled() => self.refuse(RequestError::NotLeader { leader: None }),
                () = &mut deposed => self.refuse(self.service.consensus.not_leading()),
                Some(answered) = answers.next(), if !answers.is_empty() => {
                    answered.into_iter().all(|answered| self.reply(answered, &answers))
                }
                Some(submitted) = OptionFuture::from(next.as_mut()), if next.is_some() => {
                    next = None;
                    match submitted {
                        Ok(submitted) => {
                            answers.push(submitted);
                            true
                        }
                        Err(error) => self.refuse(error),
                    }
                }
                message = inbound.message(), if next.is_none() && answers.len() < MAX_BATCHES_IN_FLIGHT => match message {
                    Ok(Some(message)) => self.take(message, &mut inbound, &mut next).await,
                    Ok(None) | Err(_) => false,
                },
            };
            if !continues {
                break;
            }
        }
        self.service.hub.detach(&self.agent, &self.sender);
    }

    /// Handles a message. After a report, also takes those that have already arrived, to submit them as one batch.
    async fn take(
        &self,
        first: v1::AgentMessage,
        inbound: &mut Streaming<v1::AgentMessage>,
        next: &mut Option<Submitting>,
    ) -> bool {
        let (mut reports, mut message) = (Vec::new(), Some(first));
        while let Some(v1::AgentMessage { kind }) = message {
            let continues = match kind {
                Some(FromAgent::Command(command)) => match self.read(command) {
                    Ok(report) => {
                        reports.push(report);
                        true
                    }
                    Err(error) => self.refuse(error),
                },
                other => self.handle_non_report(other).await,
            };
            if !continues {
                return false;
            }
            let bytes: usize = reports.iter().map(|report: &Report| report.bytes).sum();
            let is_enough = reports.is_empty() || reports.len() >= BATCH_SIZE || bytes >= BATCH_BYTES;
            // The next read sees the end of the stream again.
            let arrived = if is_enough { None } else { inbound.message().now_or_never() };
            message = arrived.and_then(Result::ok).flatten();
        }
        if !reports.is_empty() {
            *next = Some(self.submit(reports));
        }
        true
    }

    /// Handles every message other than a report.
    async fn handle_non_report(&self, kind: Option<FromAgent>) -> bool {
        match kind {
            Some(FromAgent::Renew(renew)) => self.renew(renew).await,
            Some(FromAgent::Description(description)) => {
                self.service.hub.answered(description);
                true
            }
            Some(FromAgent::Logs(logs)) => {
                self.service.hub.read(logs);
                true
            }
            Some(FromAgent::Hello(_)) => self.refuse(RequestError::invalid("`hello` may be sent only once")),
            Some(FromAgent::Command(_)) | None => {
                self.refuse(RequestError::invalid("an agent sent a message of a kind that this release does not know"))
            }
        }
    }

    /// Renews the lease. Sends no grant if this node's leadership is unconfirmed, or the lease has ended.
    async fn renew(&self, v1::Renew { number, kept, load, key_problem }: v1::Renew) -> bool {
        let service = &self.service;
        let holder = (self.agent.clone(), self.instance);
        service.leases.note_load(&holder, Load(load));
        service.leases.note_key_problem(&holder, key_problem);
        if service.consensus.is_confirmed().await
            && service.holds_lease(&self.agent, self.instance)
            && service.leases.renew((self.agent.clone(), self.instance), Instant::now())
        {
            let agent_keys =
                crate::services::cluster::keys::of_agents(&service.replica.state(), &service.leases, &holder);
            self.sender.grant(v1::Granted {
                number,
                ttl_ms: millis(service.leases.ttl()),
                node_id: service.consensus.id().0,
                outstanding: 0,
                settled: false,
                forgotten: service.forgotten(kept),
                cluster: Vec::new(),
                members: service.consensus.member_endpoints(),
                agent_keys,
            });
        }
        true
    }

    fn read(&self, said: v1::AgentCommand) -> Result<Report, RequestError> {
        let id = request::request_id(&said.request_id)?;
        let command =
            payload::decode_command(&said.command).map_err(|error| RequestError::invalid(error.to_string()))?;
        let Command::Report(report) = &command else {
            return Err(RequestError::invalid("an agent may only report about its roles"));
        };
        // Only the logs of earlier releases contain reports without a generation.
        if report.session().1 == Generation::UNNAMED {
            return Err(RequestError::invalid("a report names no generation"));
        }
        if matches!(report, AgentReport::ConfirmRelease { agent, .. } if *agent != self.agent) {
            return Err(RequestError::invalid("an agent may release only its own roles"));
        }
        Ok(Report { request_id: said.request_id, id, command, bytes: said.command.len() })
    }

    /// Submits reports through the admission queue, in stream order.
    fn submit(&self, reports: Vec<Report>) -> Submitting {
        let (consensus, queue_key) = (self.service.consensus.clone(), Arc::clone(&self.queue_key));
        let submitting = async move {
            let (mut asked, mut commands) = (Vec::with_capacity(reports.len()), Vec::with_capacity(reports.len()));
            for Report { request_id, id, command, .. } in reports {
                let again =
                    matches!(command, Command::Report(AgentReport::EmitOutput { .. })).then(|| (id, command.clone()));
                asked.push((request_id, again));
                commands.push((Some(id), command));
            }
            let answers = consensus.submit_queued(&queue_key, Duration::MAX, commands).await?;
            let answered = answers.map(|answers| {
                let answers = answers.into_iter().map(|answer| answer.map(|committed| committed.reply));
                let answered = asked.into_iter().zip(answers);
                answered.map(|((request_id, again), answer)| Answered { request_id, answer, again }).collect()
            });
            Ok(answered.boxed())
        };
        submitting.boxed()
    }

    /// Sends a report's reply. An error closes the stream, and the agent retries at the next leader with the same
    /// request id.
    fn reply(&self, answered: Answered, answers: &FuturesUnordered<Answers>) -> bool {
        let Answered { request_id, answer, again } = answered;
        match (answer, again) {
            (Ok(Reply::Rejected(Rejection::Early { .. })), Some((id, report))) => {
                let consensus = self.service.consensus.clone();
                let later = async move {
                    let answer = retry_until_in_order(&consensus, id, report).await;
                    vec![Answered { request_id, answer, again: None }]
                };
                answers.push(later.boxed());
                true
            }
            (Ok(reply), _) => {
                let reply = payload::encode_reply(&reply);
                self.sender.send_message(FromNode::Reply(v1::AgentReply { request_id, reply }));
                true
            }
            (Err(error), _) => self.refuse(error),
        }
    }

    /// Closes the stream with an error; the agent then reconnects.
    fn refuse(&self, error: RequestError) -> bool {
        tracing::info!(agent = %self.agent, %error, "an agent's stream closed");
        self.sender.refuse(error);
        false
    }
}

/// Retries a report that overtook its predecessor. A leader that briefly lacks a quorum resubmits a rejected report
/// later, and may accept the next one first.
async fn retry_until_in_order(consensus: &Consensus, id: RequestId, report: Command) -> Result<Reply, RequestError> {
    let end = Instant::now() + REPORT_TIMEOUT;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
    loop {
        sleep(backoff.next_wait()).await;
        let reply = timeout_at(end, consensus.propose(Some(id), report.clone())).await;
        match reply {
            Ok(Ok(Reply::Rejected(Rejection::Early { .. }))) if Instant::now() < end => {}
            Ok(reply) => return reply,
            Err(_) => {
                return Err(RequestError::OutcomeUnknown { message: "no majority of the nodes answers".to_owned() });
            }
        }
    }
}
