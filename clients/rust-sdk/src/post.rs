//! Implements the calls that signal another session or cancel a child. They are steps that the cluster performs instead of the worker.

use std::panic::Location;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::child::Child;
use crate::context::Context;
use crate::error::{BoxError, Error};
use crate::frames::PostInfo;
use crate::instance::Instance;
use crate::payload::{Encode, Payload, STREAM_BYTES};
use crate::retry::Retry;
use crate::step::Step;

type Posting = BoxFuture<'static, Result<(), Error>>;

impl Context {
    /// Signals a child, or a session that this one's tokens reach, exactly once. It is the irreversible step `signal NAME`, and waits
    /// while the receiver's buffer is full.
    ///
    /// # Errors
    /// [`ErrorKind::UnknownSession`](crate::ErrorKind::UnknownSession) if the session has finished or is out of reach,
    /// and [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if it refuses the name.
    #[track_caller]
    pub fn send_signal<T: Encode + ?Sized>(&self, session: &str, name: &str, payload: &T) -> Posting {
        self.send_signal_to(session, "", name, payload)
    }

    /// Like [`send_signal`](Self::send_signal), for one role of the session.
    #[track_caller]
    pub fn send_signal_to<T: Encode + ?Sized>(&self, session: &str, role: &str, name: &str, payload: &T) -> Posting {
        signal(&self.instance, session, role, name, payload)
    }

    /// Cancels a child, unless it has finished, and does not wait for it. Any other session is [`ErrorKind::Invalid`](crate::ErrorKind::Invalid).
    #[track_caller]
    pub fn cancel_child(&self, id: &str) -> Posting {
        cancel(&self.instance, id)
    }
}

impl Child {
    /// Signals the session, like [`Context::send_signal`].
    #[track_caller]
    pub fn send<T: Encode + ?Sized>(&self, name: &str, payload: &T) -> Posting {
        signal(self.instance(), self.id(), "", name, payload)
    }

    /// Cancels the session, like [`Context::cancel_child`].
    #[track_caller]
    pub fn cancel(&self) -> Posting {
        cancel(self.instance(), self.id())
    }
}

#[track_caller]
fn signal<T: Encode + ?Sized>(instance: &Arc<Instance>, session: &str, role: &str, name: &str, payload: &T) -> Posting {
    let step = if role.is_empty() { format!("signal {name}") } else { format!("signal {name} to {role}") };
    let post = payload.encode().and_then(|it| it.within(STREAM_BYTES, "a signal")).map(|body| {
        let (name, role, content_type) = (Some(name.to_owned()), role.to_owned(), body.content_type.clone());
        (PostInfo { session: session.to_owned(), name, role, content_type }, body)
    });
    perform(instance, &step, &(session, payload.compared()), post)
}

#[track_caller]
fn cancel(instance: &Arc<Instance>, id: &str) -> Posting {
    let post = PostInfo { session: id.to_owned(), ..PostInfo::default() };
    perform(instance, "cancel child", &id, Ok((post, Payload::default())))
}

#[track_caller]
fn perform(
    instance: &Arc<Instance>,
    name: &str,
    values: &impl Serialize,
    post: Result<(PostInfo, Payload), Error>,
) -> Posting {
    let step =
        Step::new(instance, name, Location::caller(), || std::future::ready(Ok::<_, BoxError>(Payload::default())));
    // The cluster decides which refusals are retried, and how often.
    let step = step.declared("post").arguments(values).idempotent().retry(Retry::default()).posted(post);
    step.into_future().map(|receipt| receipt.map(drop)).boxed()
}
