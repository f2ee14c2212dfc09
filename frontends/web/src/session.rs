//! Implements the endpoint that the web UI polls for a session's details. The input and the result may have hundreds of megabytes, so the
//! UI asks for them only when they have changed, and gets only those that a page can show.

use axum::extract::Query;
use futures::TryStreamExt;
use rekindle_console::sessions::views;
use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::responses::{WebResult, json};
use crate::{REQUEST_TIMEOUT, UserClient};

const MAX_SHOWN_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
pub(super) struct ShowQuery {
    id: String,
    /// Whether to include the input and the result.
    #[serde(default)]
    values: bool,
}

#[derive(Serialize)]
struct SessionView<'a> {
    #[serde(flatten)]
    session: views::Session<'a>,
    /// The sizes of values that are left out.
    omitted_input_bytes: Option<usize>,
    omitted_result_bytes: Option<usize>,
}

pub(super) async fn show(
    UserClient(client): UserClient,
    Query(ShowQuery { id, values }): Query<ShowQuery>,
) -> WebResult {
    let mut session = if values { client.get_app_session(&id).await? } else { without_values(&client, &id).await? };
    let omit =
        |value: &mut Option<v1::Payload>| value.take_if(|it| it.data.len() > MAX_SHOWN_BYTES).map(|it| it.data.len());
    let (omitted_input_bytes, omitted_result_bytes) = (omit(&mut session.input), omit(&mut session.result));
    json(&SessionView { session: views::Session::of(&session), omitted_input_bytes, omitted_result_bytes })
}

async fn without_values(client: &Client, id: &str) -> Result<v1::AppSession, ClientError> {
    let first = async { client.watch_app_session(id).await?.try_next().await };
    match timeout(REQUEST_TIMEOUT, first).await {
        Ok(Ok(Some(session))) => Ok(session),
        Ok(Err(error)) => Err(error),
        // A watch waits for a leader without a limit, while this call reports why there is none.
        Ok(Ok(None)) | Err(_) => client.get_app_session(id).await,
    }
}
