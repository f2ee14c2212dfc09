//! Implements `rekindle session start`, which starts an app session from its beginning or from a snapshot, and may deploy its file first.

use std::collections::HashMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use rekindle_console::apps::app_file::{self, AppFile, is_app_file};
use rekindle_console::apps::lint::Lint;
use rekindle_console::apps::{millis, naming, random_id, variables};
use rekindle_console::sessions::snapshot;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_console::{exit, import, preflight};
use rekindle_model::printable::{positional, with_flags};
use rekindle_model::revision::workflows::qualified;
use rekindle_net::backoff::Backoff;
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use serde_json::json;

use super::{await_result, control_request, find};
use crate::args::{Global, Session, Sizes};
use crate::commands::inputs::read_payload;
use crate::commands::{block_on, client, deploy, text};

/// The delay before a start is repeated because another client has deployed the app meanwhile. It grows to twenty times this.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// A start request whose input files have been read.
#[derive(Clone)]
pub(crate) struct Launch {
    pub(crate) request: v1::AppStartRequest,
    snapshot: Option<Vec<u8>>,
    /// Whether `snapshot` comes from a file, and does not stand for a stored session that continues.
    is_copy: bool,
}

impl Launch {
    /// `file` is the deployment file, if the session has one.
    pub(crate) fn read(
        file: Option<&Path>,
        id: Option<&str>,
        input: Option<&str>,
        sizes: &Sizes,
        from: Option<&Path>,
    ) -> Result<Self> {
        if let Some((file, from)) = file.zip(from).filter(|(_, from)| import::is_snapshot(from)) {
            let snapshot = Some(import::of_snapshot(file, from)?);
            return Ok(Launch { snapshot, ..Launch::read(None, id, input, sizes, None)? });
        }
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
        Ok(Launch { request, snapshot: from.map(snapshot::read).transpose()?, is_copy: true })
    }

    /// Makes the start continue the unfinished session that release 0.8.0 or earlier has stored under its id, if there is one.
    pub(crate) async fn continue_stored(&mut self, client: &Client, file: &Path) -> Result<()> {
        if self.snapshot.is_none() && import::is_waiting(client, &self.request.id).await? {
            self.snapshot = Some(import::of_stored_session(file)?);
            self.is_copy = false;
        }
        Ok(())
    }

    pub(crate) fn is_stored(&self) -> bool {
        !self.is_copy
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
                let cause = if self.is_copy {
                    "its original may have got further since the snapshot"
                } else {
                    "it was paused before"
                };
                say(&format!(
                    "the session is paused, because {cause}\n\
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

/// Prints the warnings about a deployment file, and fails if one of its programs cannot start on any host.
pub(crate) fn check_deployment_file(app: &AppFile, file: &Path, sizes: &Sizes, output: &Output) -> Result<()> {
    for warning in [preflight::history(app, file, &sizes.by_family())?, preflight::programs(app)?].concat() {
        say(&warning.text(output));
    }
    Ok(())
}

/// A deployment file's job has no result to return, so a start under a used id would report success without having run.
pub(crate) async fn refuse_finished(client: &Client, id: &str, remedy: &str) -> Result<()> {
    match find(client, id).await {
        Ok(session) if session.finished_ms > 0 => bail!(
            "the session did not start: session `{}` has ended: {}\nhint: choose another id with --session, or {remedy}",
            shown(id),
            text::status(&session)
        ),
        Err(error) if !matches!(error.downcast_ref(), Some(ClientError::Refused { .. })) => Err(error),
        _ => Ok(()),
    }
}

/// `session start`
pub(crate) fn run(command: &Session, global: &Global, output: &Output) -> Result<ExitCode> {
    let Session::Start { file, app: args, session, watch, env, sizes, within, from, .. } = command else {
        return Err(exit::usage("this command starts no session"));
    };
    if file.as_deref().is_some_and(is_app_file) {
        return Err(exit::usage(
            "`session start` takes no app file\nhint: run `rekindle deploy FILE`, then `rekindle session start --app NAME`",
        ));
    }
    let mut launch = Launch::read(file.as_deref(), session.as_deref(), args.input.as_deref(), sizes, from.as_deref())?;
    let request = &mut launch.request;
    request.timeout_ms = args.session_timeout.map_or(0, millis);
    request.delay_ms = args.delay.map_or(0, millis);
    request.key = args.key.clone().unwrap_or_default();
    request.priority = args.priority.unwrap_or(0);
    let versions = args.version.iter().map(|text| text.split_once('=').unwrap_or(("", text)));
    request.versions = versions.map(|(role, version)| (role.to_owned(), version.to_owned())).collect();
    request.debounce_ms = args.debounce.map_or(0, millis);
    request.labels = args.label.iter().cloned().collect();
    request.reuse_finished = args.reuse.as_deref() == Some("finished");
    request.reuse_existing = args.reuse.as_deref() == Some("existing");
    if let Some((name, payload)) = &args.signal {
        (request.signal, request.signal_payload) = (name.clone(), read_payload("--signal", Some(payload))?);
    }
    block_on(async {
        let client = client(global)?;
        let (app, (id, created)) = if let Some(file) = file {
            let (mut app, _) = variables::read_for_cluster(file, (&[], &[]), Lint::Off, || Ok(client.clone())).await?;
            naming::settle(&mut app, file, &launch.request.id, &client).await?;
            // These belong to one session, so the next deployment does not keep them.
            app.add_environment(&env.iter().cloned().chain(within.map(deadline_variable)).collect::<Vec<_>>())?;
            check_deployment_file(&app, file, sizes, output)?;
            if args.reuse.is_none() {
                refuse_finished(&client, &launch.request.id, "free this one with `rekindle session delete`").await?;
            }
            launch.continue_stored(&client, file).await?;
            deploy_and_start(&client, &app, launch, global.timeout).await?
        } else {
            let app = args.app.clone().unwrap_or_default();
            launch.request.app = with_workflow(&app, args.workflow.as_deref());
            (app, launch.start(&client).await?)
        };
        if *watch || args.wait {
            return await_result(&client, &id, *watch, output).await;
        }
        let started = json!({"session": id, "id": id, "app": app, "created": created, "already_running": !created});
        output.value(&started, |_| shown(&id))?;
        Ok(ExitCode::SUCCESS)
    })
}

/// The environment variable that gives a worker its deadline.
fn deadline_variable(within: Duration) -> (String, String) {
    let by = SystemTime::now().checked_add(within).and_then(|by| by.duration_since(UNIX_EPOCH).ok());
    (variables::DEADLINE_VARIABLE.to_owned(), millis(by.unwrap_or(Duration::MAX)).to_string())
}

/// Starts the session on exactly this file's revision. Returns the app's name, and the result of [`Launch::start`].
async fn deploy_and_start(
    client: &Client,
    app: &AppFile,
    mut launch: Launch,
    timeout: Duration,
) -> Result<(String, (String, bool))> {
    let end = Instant::now() + timeout;
    let mut backoff = Backoff::new(INITIAL_BACKOFF, 20 * INITIAL_BACKOFF);
    let is_overtaken = |error: &anyhow::Error| matches!(error.downcast_ref(), Some(ClientError::Refused { reason, .. }) if reason == "QUEUE_FULL");
    loop {
        let deployed = deploy::with_bundle(app, async |request| app_file::deploy(client, request).await).await?;
        launch.request.app.clone_from(&deployed.app);
        launch.request.revision = deployed.revision;
        match launch.clone().start(client).await {
            Err(error) if is_overtaken(&error) && Instant::now() < end => tokio::time::sleep(backoff.next_wait()).await,
            Err(error) => return Err(error),
            Ok((id, created)) => {
                if !created {
                    adopt(client, &id, deployed.revision).await?;
                }
                return Ok((deployed.app, (id, created)));
            }
        }
    }
}

/// Gives a session that exists the file's code and settings, if it is paused.
async fn adopt(client: &Client, id: &str, revision: u64) -> Result<()> {
    let session = find(client, id).await?;
    let word = shown(&positional(id));
    let is_outdated = session.revision != revision && session.finished_ms == 0;
    if session.status() == v1::AppStatus::Paused {
        if is_outdated {
            client.control_app_session(control_request(id, AppAction::Upgrade, None)).await?;
            say("it is paused, and starts its workers with the code and settings of this file from now on");
        }
        say(&format!("hint: `rekindle session resume {word}` resumes it"));
    } else if is_outdated {
        say(&format!("hint: it keeps its code and settings; `rekindle session upgrade {word}` gives it this file's"));
    }
    Ok(())
}
