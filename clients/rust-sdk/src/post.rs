//! Steps that the cluster performs: a signal to another session, or the cancellation of a child.

use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::context::Context;
use crate::error::{BoxError, Error, ErrorKind};
use crate::frames::PostInfo;
use crate::payload::{Encode, Payload, STREAM_BYTES};
use crate::retry::Retry;

type Posting = BoxFuture<'static, Result<(), Error>>;

impl Context {
    /// Signals a child, or a session that this one's tokens reach, exactly once. It is the irreversible step `signal NAME`, and waits
    /// while the receiver's buffer is full.
    ///
    /// # Errors
    /// [`ErrorKind::UnknownSession`] if the session has finished or is out of reach, and [`ErrorKind::Invalid`] if it refuses the name.
    #[track_caller]
    pub fn send_signal<T: Encode + ?Sized>(&self, session: &str, name: &str, payload: &T) -> Posting {
        self.send_signal_to(session, "", name, payload)
    }

    /// Like [`send_signal`](Self::send_signal), for one role of the session.
    #[track_caller]
    pub fn send_signal_to<T: Encode + ?Sized>(&self, session: &str, role: &str, name: &str, payload: &T) -> Posting {
        let step = if role.is_empty() { format!("signal {name}") } else { format!("signal {name} to {role}") };
        let post = payload.encode().and_then(|it| it.within(STREAM_BYTES, "a signal")).map(|body| {
            let (name, role, content_type) = (Some(name.to_owned()), role.to_owned(), body.content_type.clone());
            (PostInfo { session: session.to_owned(), name, role, content_type }, body)
        });
        self.post(&step, &(session, payload.compared()), post)
    }

    /// Cancels a child, unless it has finished, and does not wait for it. Any other session is [`ErrorKind::Invalid`].
    #[track_caller]
    pub fn cancel_child(&self, id: &str) -> Posting {
        let post = PostInfo { session: id.to_owned(), ..PostInfo::default() };
        self.post("cancel child", &id, Ok((post, Payload::default())))
    }

    #[track_caller]
    fn post(&self, name: &str, values: &impl Serialize, mut post: Result<(PostInfo, Payload), Error>) -> Posting {
        if !self.instance.start.ledger.as_ref().is_some_and(|ledger| ledger.posts) {
            post = Err(Error::new(ErrorKind::Usage, format!("`{name}` needs feature level 10")));
        }
        let step = self.step(name, || std::future::ready(Ok::<_, BoxError>(Payload::default()))).declared("post");
        // The cluster decides which refusals are retried, and how often.
        let step = step.arguments(values).idempotent().retry(Retry::default()).posted(post);
        step.into_future().map(|receipt| receipt.map(drop)).boxed()
    }
}
