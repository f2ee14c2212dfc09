//! Calls that erase sessions. Both are safe to repeat.

use std::time::Duration;

use rekindle_proto::v1;

use super::dial::Dial;
use super::{Client, ClientError, new_request_id};

/// A call may rewrite archives, or list the whole blob store.
const ERASURE_TIMEOUT: Duration = Duration::from_mins(5);

impl Client {
    /// Replaces finished app sessions by tombstones.
    pub async fn erase_sessions(
        &self,
        sessions: Vec<v1::ErasedSession>,
    ) -> Result<v1::EraseSessionsReply, ClientError> {
        let patient = self.clone().with_timeout(self.timeout.max(ERASURE_TIMEOUT));
        let request = v1::EraseSessionsRequest { sessions };
        patient
            .call_node(Some(new_request_id()), false, ERASURE_TIMEOUT, request, |channel, request| {
                let mut stub = self.dialer.cluster(channel);
                async move { stub.erase_sessions(request).await }
            })
            .await
    }

    /// Returns who may still hold erased values.
    pub async fn confirm_erasure(
        &self,
        request: v1::ConfirmErasureRequest,
    ) -> Result<v1::ConfirmErasureReply, ClientError> {
        let patient = self.clone().with_timeout(self.timeout.max(ERASURE_TIMEOUT));
        patient
            .call_node(None, false, ERASURE_TIMEOUT, request, |channel, request| {
                let mut stub = self.dialer.cluster(channel);
                async move { stub.confirm_erasure(request).await }
            })
            .await
    }
}
