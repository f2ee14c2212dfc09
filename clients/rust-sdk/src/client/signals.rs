//! Implements the client's calls that send signals and requests to a session's roles, and that query the values which they publish.

use super::handle::request_id;
use super::models::payload;
use super::routing::Attempts;
use super::{Handle, v1};
use crate::error::Error;
use crate::payload::{Decode, Encode, VALUE_BYTES};
use crate::uuid::uuid;

/// How long a query waits for the first value of a busy session.
const QUERY_WAIT_MS: u64 = 5_000;

impl Handle {
    /// Sends a signal that a role receives with [`Context::signal`](crate::Context::signal). It is buffered until then.
    ///
    /// To answer one particular question, use [`answer`](Self::answer).
    pub async fn send<T: Encode + ?Sized>(&self, name: &str, value: &T) -> Result<(), Error> {
        let request = self.send_request(name, value)?;
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.send(it).await }).await.map(drop)
    }

    /// Sends a request, and returns the role's reply. Limit the wait with `tokio::time::timeout`.
    ///
    /// # Errors
    /// `Invalid` if the payload has the wrong type or the role rejects it, and `SessionEnded` if the session finishes first.
    pub async fn request<R: Decode, T: Encode + ?Sized>(&self, name: &str, value: &T) -> Result<R, Error> {
        self.request_with_key(name, value, &uuid(rand::random())).await
    }

    /// Like [`request`](Self::request). The role receives it once, and each call with this name and key gets the same reply.
    pub async fn request_with_key<R: Decode, T: Encode + ?Sized>(
        &self,
        name: &str,
        value: &T,
        idempotency_key: &str,
    ) -> Result<R, Error> {
        let request =
            v1::AppSendRequest { idempotency_key: idempotency_key.to_owned(), ..self.send_request(name, value)? };
        let reply = Attempts::waiting(&self.router).call(&request, |mut api, it| async move { api.ask(it).await });
        payload(Some(reply.await?)).decode()
    }

    /// The value that the session has published last. If it is busy and has published nothing, waits up to 5 s.
    pub async fn query<T: Decode>(&self) -> Result<Option<T>, Error> {
        let request = v1::AppQueryRequest { id: self.id.clone(), role: String::new(), wait_ms: QUERY_WAIT_MS };
        let reply = Attempts::waiting(&self.router).call(&request, |mut api, it| async move { api.query(it).await });
        reply.await?.value.map(|value| payload(Some(value)).decode()).transpose()
    }

    fn send_request<T: Encode + ?Sized>(&self, name: &str, value: &T) -> Result<v1::AppSendRequest, Error> {
        let payload = Some(value.encode()?.within(VALUE_BYTES, "the signal")?.into());
        let (request_id, id, name) = (request_id(), self.id.clone(), name.to_owned());
        Ok(v1::AppSendRequest { request_id, id, name, payload, ..Default::default() })
    }
}
