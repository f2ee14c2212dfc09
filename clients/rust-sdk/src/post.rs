//! Steps that the cluster performs: a signal to another session, or the cancellation of a child.

use std::panic::Location;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::error::{BoxError, Error, ErrorKind};
use crate::frames::PostInfo;
use crate::instance::Instance;
use crate::payload::{Encode, Payload, STREAM_BYTES};
use crate::retry::Retry;
use crate::step::Step;

type Posting = BoxFuture<'static, Result<(), Error>>;

#[track_caller]
pub(crate) fn signal<T: Encode + ?Sized>(
    instance: &Arc<Instance>,
    (session, role): (&str, Option<&str>),
    name: &str,
    payload: &T,
) -> Posting {
    let step = role.map_or_else(|| format!("signal {name}"), |role| format!("signal {name} to {role}"));
    let post = payload.encode().and_then(|it| it.within(STREAM_BYTES, "a signal")).map(|body| {
        let (name, role, content_type) = (Some(name.to_owned()), role.map(str::to_owned), body.content_type.clone());
        (PostInfo { session: session.to_owned(), name, role, content_type }, body)
    });
    request(instance, &step, &(session, payload.compared()), post)
}

#[track_caller]
pub(crate) fn cancel(instance: &Arc<Instance>, id: &str) -> Posting {
    let post = PostInfo { session: id.to_owned(), ..PostInfo::default() };
    request(instance, "cancel child", &id, Ok((post, Payload::default())))
}

#[track_caller]
fn request(
    instance: &Arc<Instance>,
    name: &str,
    arguments: &impl serde::Serialize,
    mut post: Result<(PostInfo, Payload), Error>,
) -> Posting {
    if !instance.start.ledger.as_ref().is_some_and(|ledger| ledger.posts) {
        let problem = format!("`{name}` needs feature level 10\nhint: upgrade all nodes and agents");
        post = Err(Error::new(ErrorKind::Usage, problem));
    }
    let never_runs = || std::future::ready(Ok::<_, BoxError>(Payload::default()));
    let step: Step<Payload> = Step::new(instance, name, Location::caller(), never_runs).declared("post");
    // The cluster decides which refusals are retried, and how often.
    let step = step.arguments(arguments).idempotent().retry(Retry::default()).posted(post);
    step.into_future().map(|receipt| receipt.map(drop)).boxed()
}
