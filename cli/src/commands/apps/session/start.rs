//! Starts an app session, from its beginning or from a snapshot.

use std::collections::HashMap;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use rekindle_console::apps::lint::Lint;
use rekindle_console::apps::{app_file, variables};
use rekindle_console::apps::{millis, random_id, snapshot};
use rekindle_console::exit;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_statemachine::apps::workflows::qualified;
use rekindle_statemachine::printable::{positional, with_flags};
use serde_json::json;

use super::await_result;
use crate::args::{Global, Session, Sizes};
use crate::commands::apps::{read_payload, refuse_flags};
use crate::commands::{block_on, client};

/// A start request whose input files have been read.
pub(crate) struct Launch {
    pub(crate) request: v1::AppStartRequest,
    snapshot: Option<Vec<u8>>,
}

impl Launch {
    pub(crate) fn read(id: Option<&str>, input: Option<&str>, sizes: &Sizes, from: Option<&Path>) -> Result<Self> {
        let (id, input, sizes): (_, _, HashMap<_, _>) =
            (id.map_or_else(random_id, str::to_owned), read_payload("--input", input)?, sizes.to_wire());
        if from.is_some() && (input.is_some() || !sizes.is_empty()) {
            return Err(exit::usage(
                "--from takes the input and the sizes from the snapshot\nhint: `rekindle session resize` changes sizes later",
            ));
        }
        // OpenTelemetry's convention for passing trace context to a process.
        let [traceparent, tracestate] =
            ["TRACEPARENT", "TRACESTATE"].map(|name| std::env::var(name).unwrap_or_default());
        let request = v1::AppStartRequest { id, input, sizes, traceparent, tracestate, ..Default::default() };
        Ok(Launch { request, snapshot: from.map(snapshot::read).transpose()? })
    }

    /// Returns the session's id and whether the session was created (false if it already existed).
    pub(crate) async fn start(self, client: &Client) -> Result<(String, bool)> {
        let (id, signals) = (self.request.id.clone(), !self.request.signal.is_empty());
        let created = if let Some(state) = self.snapshot {
            let v1::AppStartRequest { app, id, timeout_ms, labels, .. } = self.request;
            let request = v1::AppRestoreRequest { app, id: id.clone(), state, timeout_ms, labels };
            let created = client.restore_app_session(request).await?;
            if created && client.get_app_session(&id).await?.status() == v1::AppStatus::Paused {
                let id = positional(&id);
                let show = with_flags(&id, "--steps");
                say(&format!(
                    "the session is paused, because its original may have got further since the snapshot\n\
                     hint: `rekindle session show {show}` lists its work so far, and `rekindle session resume {id}` continues it"
                ));
            }
            created
        } else {
            let reply = client.start_app_session(self.request).await?;
            if !reply.debounced_id.is_empty() {
                say(&format!("session {} has not started yet, and takes this input", shown(&reply.debounced_id)));
                return Ok((reply.debounced_id, false));
            }
            reply.created
        };
        if !created && !signals {
            say(&format!("session {} already exists", shown(&id)));
        }
        Ok((id, created))
    }
}

/// The qualified name of a workflow. `workflow` may already have the `app.` prefix.
pub(crate) fn with_workflow(app: &str, workflow: Option<&str>) -> String {
    let workflow = workflow.unwrap_or_default();
    qualified(app, workflow.strip_prefix(&format!("{app}.")).unwrap_or(workflow))
}

/// `session start --app`, or `session start` with a deployment file that runs as an app.
pub(crate) fn run(command: &Session, global: &Global, output: &Output) -> Result<ExitCode> {
    let Session::Start { file, app: args, session, watch, env, sizes, within, from, blobs, .. } = command else {
        return Err(exit::usage("this command starts no session"));
    };
    refuse_flags(&[("--deadline", within.is_some())], "--session-timeout cancels a session that takes too long")?;
    refuse_flags(&[("--blobs", blobs.is_some())], "the snapshot of an app session contains its large values")?;
    let mut launch = Launch::read(session.as_deref(), args.input.as_deref(), sizes, from.as_deref())?;
    let request = &mut launch.request;
    request.timeout_ms = args.session_timeout.map_or(0, millis);
    request.delay_ms = args.delay.map_or(0, millis);
    request.key = args.key.clone().unwrap_or_default();
    request.priority = args.priority.unwrap_or(0);
    request.debounce_ms = args.debounce.map_or(0, millis);
    request.labels = args.label.iter().cloned().collect();
    request.reuse_finished = args.reuse.as_deref() == Some("finished");
    request.reuse_existing = args.reuse.as_deref() == Some("existing");
    if let Some((name, payload)) = &args.signal {
        (request.signal, request.signal_payload) = (name.clone(), read_payload("--signal", Some(payload))?);
    }
    block_on(async {
        let client = client(global)?;
        let app = match file {
            Some(file) => {
                let (app, _) = variables::read_for_cluster(file, (env, &[]), Lint::Off, || Ok(client.clone())).await?;
                let deployed = app_file::deploy(&client, app.in_place()?).await?;
                launch.request.revision = deployed.revision;
                deployed.app
            }
            None => args.app.clone().unwrap_or_default(),
        };
        launch.request.app = with_workflow(&app, args.workflow.as_deref());
        let (id, created) = launch.start(&client).await?;
        if *watch || args.wait {
            return await_result(&client, &id, *watch, output).await;
        }
        let started = json!({"session": id, "id": id, "app": app, "created": created, "already_running": !created});
        output.value(&started, |_| shown(&id))?;
        Ok(ExitCode::SUCCESS)
    })
}
