//! Implements the client's calls that find a session by its id and list a page of sessions.

use rekindle_proto::v1;

use super::{Client, ClientError};

impl Client {
    /// The summary of the session with this id.
    pub async fn find_session(&self, id: &str, stale: bool) -> Result<v1::FoundSession, ClientError> {
        let request = v1::FindSessionRequest { session: id.to_owned(), stale };
        self.read(stale, request, rpc!(find_session)).await
    }

    /// A page of sessions, with the revision from which a watch misses no later event.
    pub async fn list_sessions_with(&self, apps: v1::AppListRequest) -> Result<v1::ListSessionsReply, ClientError> {
        let request = v1::ListSessionsRequest { stale: false, apps: Some(apps.clone()) };
        let mut reply = self.read(false, request, rpc!(list_sessions)).await?;
        if let Some(page) = &mut reply.apps {
            // An older node ignores some limits of time.
            page.sessions.retain(|session| apps.covers_times(session.started_ms, session.finished_ms));
        }
        Ok(reply)
    }
}
