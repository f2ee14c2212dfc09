//! `Execute`: many commands over one stream. Those that have arrived are proposed together, and answered individually.

use rekindle_proto::convert::request::{cancel_session, delete_protocol, delete_session};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_proto::v1::command_reply::Outcome;
use rekindle_proto::v1::command_request::Command;
use rekindle_statemachine::command::{self, Reply};
use rekindle_statemachine::ids::RequestId;

use crate::services::authorization::Caller;
use crate::services::cluster::{ADMISSION_TIMEOUT, ClusterService};

pub(crate) async fn execute(
    service: &ClusterService,
    caller: &Caller,
    batch: Vec<v1::CommandRequest>,
) -> Vec<v1::CommandReply> {
    let mut replies = Vec::with_capacity(batch.len());
    let mut commands = Vec::with_capacity(batch.len());
    let mut asked = Vec::with_capacity(batch.len());
    for request in batch {
        let id = request.request_id;
        match prepare(service, caller, id.clone(), request.command).await {
            Ok((kind, (request, command))) => {
                commands.push((Some(request), command));
                asked.push((id, kind));
            }
            Err(error) => replies.push(refusal(id, &error)),
        }
    }
    match service.consensus.submit_queued(&caller.queue_key(), ADMISSION_TIMEOUT, commands).await {
        Ok(answers) => {
            let answers = answers.await.into_iter().map(|answer| answer.map(|committed| committed.reply));
            replies.extend(asked.into_iter().zip(answers).map(|((id, kind), answer)| reply(id, kind, answer)));
        }
        Err(error) => replies.extend(asked.into_iter().map(|(id, _)| refusal(id, &error))),
    }
    replies
}

/// Converts a request to a command. Uses the id of the outer request; the one inside the command may be empty.
async fn prepare(
    service: &ClusterService,
    caller: &Caller,
    request_id: Vec<u8>,
    command: Option<Command>,
) -> Result<(Kind, (RequestId, command::Command)), RequestError> {
    match command.ok_or_else(|| RequestError::invalid("the request has no command that this release knows"))? {
        Command::RegisterProtocol(inner) => {
            let inner = v1::RegisterProtocolRequest { request_id, ..inner };
            caller.authorize(&inner)?;
            Ok((Kind::Register, service.register_protocol(inner).await?))
        }
        Command::StartSession(inner) => {
            let inner = v1::StartSessionRequest { request_id, ..*inner };
            caller.authorize(&inner)?;
            Ok((Kind::Start, service.start_session(&inner).await?))
        }
        Command::CancelSession(inner) => {
            let inner = v1::CancelSessionRequest { request_id, ..inner };
            caller.authorize(&inner)?;
            Ok((Kind::Cancel, cancel_session(&inner)?))
        }
        Command::DeleteSession(inner) => {
            let inner = v1::DeleteSessionRequest { request_id, ..inner };
            caller.authorize(&inner)?;
            Ok((Kind::DeleteSession, delete_session(&inner)?))
        }
        Command::DeleteProtocol(inner) => {
            let inner = v1::DeleteProtocolRequest { request_id, ..inner };
            caller.authorize(&inner)?;
            Ok((Kind::DeleteProtocol, delete_protocol(&inner)?))
        }
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Register,
    Start,
    Cancel,
    DeleteSession,
    DeleteProtocol,
}

fn reply(request_id: Vec<u8>, kind: Kind, answer: Result<Reply, RequestError>) -> v1::CommandReply {
    let outcome = answer.and_then(|reply| match (kind, reply) {
        (_, Reply::Rejected(rejection)) => Err(rejection.into()),
        (Kind::Register, reply) => registered(reply).map(Outcome::RegisterProtocol),
        (Kind::Start, reply) => Ok(Outcome::StartSession(started(&reply))),
        (Kind::Cancel, _) => Ok(Outcome::CancelSession(v1::CancelSessionReply {})),
        (Kind::DeleteSession, _) => Ok(Outcome::DeleteSession(v1::DeleteSessionReply {})),
        (Kind::DeleteProtocol, _) => Ok(Outcome::DeleteProtocol(v1::DeleteProtocolReply {})),
    });
    match outcome {
        Ok(outcome) => v1::CommandReply { request_id, outcome: Some(outcome) },
        Err(error) => refusal(request_id, &error),
    }
}

fn refusal(request_id: Vec<u8>, error: &RequestError) -> v1::CommandReply {
    v1::CommandReply { request_id, outcome: Some(Outcome::Refusal(error.to_refusal())) }
}

pub(crate) fn started(reply: &Reply) -> v1::StartSessionReply {
    let taken_over = *reply == Reply::SpecUpdated;
    v1::StartSessionReply { already_running: taken_over || *reply == Reply::AlreadyRunning, taken_over }
}

pub(crate) fn registered(reply: Reply) -> Result<v1::RegisterProtocolReply, RequestError> {
    match reply {
        Reply::Protocol(id) => Ok(v1::RegisterProtocolReply { protocol_id: id.0 }),
        // These replies occur only if the request id was used for a different request.
        Reply::Done | Reply::AlreadyRunning | Reply::SpecUpdated | Reply::Step(_) | Reply::App(_) => {
            Err(RequestError::invalid("the request id was used for another request"))
        }
        Reply::Rejected(rejection) => Err(rejection.into()),
    }
}
