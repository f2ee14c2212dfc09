//! The calls that reach other sessions.

use super::Context;
use crate::error::Error;
use crate::payload::Encode;
use crate::post;

impl Context {
    /// Sends a signal to another session, exactly once, and returns when that has accepted it. It is the step `signal NAME`, which no
    /// rollback undoes. It waits while the receiver's buffer is full.
    ///
    /// `session` is the id of a child, or of a session that the tokens which started and deployed this one both reach.
    ///
    /// # Errors
    /// * [`UnknownSession`](crate::ErrorKind::UnknownSession) if the session does not exist, has finished, or is out of reach.
    /// * [`Invalid`](crate::ErrorKind::Invalid) if it cannot receive this signal.
    /// * [`QueueFull`](crate::ErrorKind::QueueFull) if its buffer has stayed full for more than an hour.
    #[track_caller]
    pub fn send_signal<T: Encode + ?Sized>(
        &self,
        session: &str,
        name: &str,
        payload: &T,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<T> {
        post::signal(&self.instance, (session, None), name, payload)
    }

    /// Like [`send_signal`](Self::send_signal), for one role of the session.
    #[track_caller]
    pub fn send_signal_to<T: Encode + ?Sized>(
        &self,
        session: &str,
        role: &str,
        name: &str,
        payload: &T,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<T> {
        post::signal(&self.instance, (session, Some(role)), name, payload)
    }

    /// Cancels a child, unless it has finished, and does not wait for its cleanup. It is the step `cancel child`.
    ///
    /// # Errors
    /// [`Invalid`](crate::ErrorKind::Invalid) if the session is not a child of this one.
    #[track_caller]
    pub fn cancel_child(&self, id: &str) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        post::cancel(&self.instance, id)
    }
}
