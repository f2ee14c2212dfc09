//! Finds and lists both app sessions and deployment-file sessions. A node older than 0.3.0 has no combined call for this, so the client
//! falls back to querying two services.

use rekindle_proto::v1;
use rekindle_proto::v1::found_session::Kind;
use tonic::Code;

use super::{Client, ClientError};

fn has_code<T>(reply: &Result<T, ClientError>, expected: Code) -> bool {
    matches!(reply, Err(ClientError::Refused { code, .. }) if *code == expected)
}

impl Client {
    /// The summary of the session with this id. For an app session, a node older than 0.3.0 yields generation 0.
    pub async fn find_session(&self, id: &str, stale: bool) -> Result<v1::FoundSession, ClientError> {
        let request = v1::FindSessionRequest { session: id.to_owned(), stale };
        let found = self.read(stale, request, rpc!(find_session)).await;
        if has_code(&found, Code::Unimplemented) { self.find_at_older_node(id, stale).await } else { found }
    }

    async fn find_at_older_node(&self, id: &str, stale: bool) -> Result<v1::FoundSession, ClientError> {
        let deployment = self.get_session(id, stale).await;
        if has_code(&deployment, Code::NotFound) {
            let app = self.get_app_session(id).await;
            // Release 0.1.0 has no apps.
            if !has_code(&app, Code::Unimplemented) {
                return Ok(v1::FoundSession { kind: Some(Kind::App(Box::new(app?))), generation: 0 });
            }
        }
        let summary = deployment?.summary.unwrap_or_default();
        Ok(v1::FoundSession { generation: summary.generation, kind: Some(Kind::Deployment(summary)) })
    }

    /// A page of app sessions, and the sessions of deployment files unless the filter is only for apps.
    pub async fn list_sessions_with(&self, apps: v1::AppListRequest) -> Result<v1::ListSessionsReply, ClientError> {
        let request = v1::ListSessionsRequest { stale: false, apps: Some(apps.clone()) };
        let mut reply = self.read(false, request, rpc!(list_sessions)).await?;
        if let Some(page) = &mut reply.apps {
            // An older node ignores some limits of time.
            page.sessions.retain(|session| apps.covers_times(session.started_ms, session.finished_ms));
        } else {
            // An older node has ignored the field.
            reply.sessions.retain(|_| !apps.is_only_for_apps());
            let page = self.list_app_sessions(apps).await;
            reply.apps = if has_code(&page, Code::Unimplemented) { None } else { Some(page?) };
        }
        Ok(reply)
    }
}
