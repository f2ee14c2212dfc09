//! `SaveSession`: asks the roles of a session for checkpoints, and reports how far they have come.

use rekindle_model::command::Command;
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::reply::Refusal;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::rules::supervision::checkpoint_requests::{Checkpointing, checkpointing};

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::{self, Found};
use crate::runtime::threads::run_blocking;

fn generation(request: &v1::SaveSessionRequest) -> Option<Generation> {
    Some(Generation(request.generation)).filter(|generation| *generation != Generation::UNNAMED)
}

fn role(request: &v1::SaveSessionRequest) -> Option<&str> {
    Some(request.role.as_str()).filter(|role| !role.is_empty())
}

pub(crate) fn command(cluster: &ClusterHandle, request: &v1::SaveSessionRequest) -> Result<EntryCommand, RequestError> {
    let id = SessionId(request.session.clone());
    lookup::generation(cluster, &id, generation(request))?;
    Ok(EntryCommand::Engine(Command::Checkpoint { id, role: role(request).map(str::to_owned) }))
}

pub(crate) async fn progress(
    cluster: &ClusterHandle,
    request: &v1::SaveSessionRequest,
) -> Result<v1::SaveSessionReply, RequestError> {
    let id = SessionId(request.session.clone());
    let found = lookup::find(cluster, &id, generation(request)).await?;
    let Found::Unfinished(session, revision) = &found else { return Err(Refusal::Finished(id).into()) };
    let reply = v1::SaveSessionReply { generation: session.generation.0, ..Default::default() };
    match run_blocking(|| checkpointing(session, &revision.spec, role(request))) {
        Checkpointing::Stable(line) => {
            let stable = found.role_names().into_iter().zip(line).collect();
            Ok(v1::SaveSessionReply { is_stable: true, stable, ..reply })
        }
        Checkpointing::WaitsFor(waits_for) => Ok(v1::SaveSessionReply { waits_for, ..reply }),
        Checkpointing::Unsaved(roles) => Err(Refusal::Invalid(format!(
            "session `{id}` is paused, and the last work of `{}` is in no stored checkpoint\n\
             hint: resume the session, which rolls that work back, and then try again",
            roles.join("`, `")
        ))
        .into()),
    }
}
