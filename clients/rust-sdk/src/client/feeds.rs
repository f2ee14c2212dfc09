//! Implements the client's streams of a session's outputs, streamed values and logs. Each call updates its request as it reads, so that a
//! retry continues where the last attempt ended.

use std::collections::HashMap;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use tonic::{Request, Response, Status, Streaming};

use super::models::{self, LogLine, StreamEvent};
use super::routing::{Api, Attempts, Router};
use super::v1;
use crate::error::Error;
use crate::grants::running::without_place;
use crate::payload::Decode;

/// The items of a call. The stream ends after an error.
pub type Items<T> = BoxStream<'static, Result<T, Error>>;

pub(super) fn outputs<T: Decode + Send + 'static>(router: &Arc<Router>, request: v1::AppOutputsRequest) -> Items<T> {
    let read = |request: &mut v1::AppOutputsRequest, output: v1::AppOutput| {
        if output.number <= request.after {
            return Ok(Vec::new());
        }
        request.after = output.number;
        Ok(vec![models::payload(output.payload).decode()?])
    };
    follow(router, request, |mut api, it| async move { api.outputs(it).await }, read)
}

pub(super) fn stream<T>(router: &Arc<Router>, request: v1::AppStreamRequest) -> Items<StreamEvent<T>>
where
    T: Decode + Send + 'static,
{
    let mut lengths = HashMap::<(String, String, String), u64>::new();
    let read = move |request: &mut v1::AppStreamRequest, event: v1::AppStreamEvent| {
        let v1::AppStreamEvent { cursor, role, scope, index, payload, retracted, session } = event;
        request.after = cursor;
        let length = lengths.entry((session.clone(), role.clone(), scope.clone())).or_default();
        let session = Some(session).filter(|id| !id.is_empty());
        let mut events = Vec::new();
        // A value that replaces earlier ones, as after a change of leader, follows their retraction.
        if index < *length {
            *length = index;
            events.push(StreamEvent {
                value: None,
                role: role.clone(),
                scope: scope.clone(),
                index,
                session: session.clone(),
            });
        }
        if !retracted {
            *length = index + 1;
            events.push(StreamEvent { value: Some(models::payload(payload).decode()?), role, scope, index, session });
        }
        Ok(events)
    };
    follow(router, request, |mut api, it| async move { api.stream(it).await }, read)
}

pub(super) fn logs(router: &Arc<Router>, request: v1::AppLogsRequest) -> Items<LogLine> {
    let read = |request: &mut v1::AppLogsRequest, line: v1::AppLogLine| {
        request.after = line.number;
        Ok(vec![LogLine { time: models::time(line.time_ms), role: line.role, level: line.level, text: line.text }])
    };
    follow(router, request, |mut api, it| async move { api.logs(it).await }, read)
}

fn follow<Q, R, T, Fut>(
    router: &Arc<Router>,
    request: Q,
    open: fn(Api, Request<Q>) -> Fut,
    read: impl FnMut(&mut Q, R) -> Result<Vec<T>, Error> + Send + 'static,
) -> Items<T>
where
    Q: Clone + Send + Sync + 'static,
    R: Send + 'static,
    T: Send + 'static,
    Fut: Future<Output = Result<Response<Streaming<R>>, Status>> + Send + 'static,
{
    let state = (Attempts::waiting(router), request, read, None::<Streaming<R>>);
    let batches = stream::try_unfold(state, move |(mut attempts, mut request, mut read, mut opened)| async move {
        loop {
            let mut replies = match opened.take() {
                Some(replies) => replies,
                None => attempts.persist(&request, open).await?,
            };
            match without_place(replies.message()).await {
                Ok(None) => return Ok::<_, Error>(None),
                Ok(Some(reply)) => {
                    attempts.progressed();
                    let items = stream::iter(read(&mut request, reply)?).map(Ok);
                    return Ok(Some((items, (attempts, request, read, Some(replies)))));
                }
                Err(status) => attempts.failed(&status).await?,
            }
        }
    });
    batches.try_flatten().boxed()
}
