//! Replaces a mocked child by a workflow that calls the mock, so that it starts, ends and is cancelled like any other.

use std::future::ready;

use super::mocks::Mocks;
use crate::app::App;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::frames::ToAgent;
use crate::payload::{Encode, Payload};

const STAND_IN: &str = "rekindle-mocks";

/// The name of the mocked child, and the content type and bytes of its input.
type Call = (String, String, Vec<u8>);

/// Is deployed with the apps of a test that has mocks.
pub(super) fn stand_in() -> App {
    App::without_protocol(STAND_IN).workflow("child", child)
}

/// Changes a `call` frame if a mock replaces the child.
pub(super) fn redirect(mocks: &Mocks, header: &mut ToAgent, payload: &mut Payload) -> Result<(), Error> {
    if let ToAgent::Call { app, .. } = header
        && mocks.replaces_child(app)
    {
        let name = std::mem::replace(app, format!("{STAND_IN}.child"));
        *payload = (name, &payload.content_type, &payload.data[..]).encode()?;
    }
    Ok(())
}

async fn child(ctx: Context, (name, content_type, data): Call) -> Result<Payload> {
    // The step has the child's name, so the mock takes the place of its function.
    let step = ctx.step(&name, || ready(Ok(Payload::default()))).idempotent();
    let result = step.with_mock_input(Payload { content_type, data: data.into() }).await;
    Ok(result.map_err(|error| Error::terminal(error.to_string()))?)
}
