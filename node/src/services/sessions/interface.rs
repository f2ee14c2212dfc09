//! Describes to clients such as `rekindle mcp` which messages they may send to a session, and the schemas of the payloads.

use rekindle_model::cluster::access::{Access, Permission};
use rekindle_model::revision::{Revision, RevisionSpec, unknown_app};
use rekindle_model::session::Session;
use rekindle_proto::convert::apps as convert;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::views::cursors::cursors;

use crate::leader::handle::ClusterHandle;
use crate::leader::queries::lookup::Found;

const MAX_SCHEMAS_BYTES: usize = 1 << 20;

/// Validates the schemas and adds them to `spec`.
pub(crate) fn attach(spec: &mut RevisionSpec, schemas: String) -> Result<(), RequestError> {
    if schemas.len() > MAX_SCHEMAS_BYTES {
        return Err(RequestError::invalid(format!("the app's schemas exceed {MAX_SCHEMAS_BYTES} bytes")));
    }
    if !schemas.is_empty() && serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(&schemas).is_err() {
        return Err(RequestError::invalid("the app's schemas are not a JSON object"));
    }
    spec.schemas = schemas;
    Ok(())
}

pub(crate) fn of_app(
    cluster: &ClusterHandle,
    access: &Access,
    request: &v1::AppInterfaceRequest,
) -> Result<v1::AppInterface, RequestError> {
    let (machine, app) = (cluster.replica.machine(), request.app.as_str());
    let (_, latest) = machine.state().apps().latest(app).ok_or_else(|| unknown_app(app))?;
    let mut interface = v1::AppInterface { schemas: latest.spec.schemas.clone(), ..Default::default() };
    let may_deploy = access.permission >= Permission::Operate && !access.hides_values && access.worker.is_none();
    if request.with_environment && may_deploy {
        let revisions = machine.state().apps().revisions_of(app).map(|(_, revision)| revision).chain([latest]);
        if let Some(hosted) = revisions.filter(|revision| !revision.spec.is_attached()).last() {
            interface.environment.extend(hosted.spec.environment.clone());
        }
    }
    Ok(interface)
}

pub(crate) fn allowed(cluster: &ClusterHandle, found: &Found) -> v1::AppAllowed {
    let session = v1::AppSession { input: None, ..convert::session(found.summary(), found.details()) };
    let Found::Unfinished(unfinished, revision) = found else {
        return v1::AppAllowed { session: Some(session), ..Default::default() };
    };
    let messages = messages(unfinished, revision, &session.roles);
    let machine = cluster.replica.machine();
    let schemas = machine.state().apps().revision(unfinished.revision).map(|it| it.spec.schemas.clone());
    v1::AppAllowed { session: Some(session), messages, schemas: schemas.unwrap_or_default() }
}

fn messages(session: &Session, revision: &Revision, roles: &[v1::AppRole]) -> Vec<v1::AppAllowedMessage> {
    let network = session.network(&revision.spec);
    let mut messages = Vec::new();
    for ((id, role), cursor) in network.role_ids().zip(roles).zip(cursors(session, &revision.spec)) {
        let actions = || cursor.answers(&network.roles[id.index()]).map(|it| &it.edge.action);
        // If a buffered signal already matches, the role is about to send it and leave this state.
        if !role.external || actions().any(|action| session.signals.has_buffered(id, &action.label)) {
            continue;
        }
        messages.extend(actions().map(|action| v1::AppAllowedMessage {
            role: role.name.clone(),
            to: network.role_name(action.peer).to_owned(),
            label: action.label.clone(),
            payload: action.payload.clone(),
        }));
    }
    messages
}
