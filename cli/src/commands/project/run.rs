//! Implements `rekindle run`, which deploys an app to an embedded cluster and runs one session until it finishes or pauses. Standard output
//! has only the result.

mod answers;
mod crashes;
pub(in crate::commands) mod outputs;
mod progress;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::net::TcpListener;
use std::process::ExitCode;

use anyhow::Result;
use rekindle_agent::Probe;
use rekindle_console::apps::app_file::{AppFile, is_deployment_file};
use rekindle_console::apps::lint::Lint;
use rekindle_console::exit;
use rekindle_console::runtime::signalled;
use rekindle_console::terminal::output::{Output, shell_word, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::tracker::{Tracker, check_role, roles_with_code};
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_proto::v1::{self, AppAction};
use rekindle_rpc::{Client, ClientError};
use rekindle_web::{Access, Site};

use self::answers::Answers;
use self::outputs::Outputs;
use super::embedded;
use crate::args::{Global, Run};
use crate::commands::data_dir::DataFolder;
use crate::commands::session::start::{Launch, check_deployment_file, refuse_finished, with_workflow};
use crate::commands::session::{conclude, control_request, exit_status};
use crate::commands::watch::{self, Event};
use crate::commands::{Interrupts, block_on_agent};

pub(crate) fn run(args: &Run, global: &Global, output: &Output) -> Result<ExitCode> {
    let deployment_file = Some(args.file.as_path()).filter(|file| is_deployment_file(file));
    if args.from.is_some() && (args.data_dir.is_none() || args.session.is_none()) {
        return Err(exit::usage(
            "a copy begins paused, because it would repeat what its original has done since the snapshot\n\
             hint: add --data-dir and --session, and run the command a second time to resume the copy",
        ));
    }
    let mut launch = Launch::read(
        deployment_file,
        args.session.as_deref(),
        args.input.as_deref(),
        &args.sizes,
        args.from.as_deref(),
    )?;
    launch.request.labels = args.label.iter().cloned().collect();
    let (id, answers) = (launch.request.id.clone(), Answers::new(&args.signal, args.web.is_some())?);
    block_on_agent(async {
        let mut app = AppFile::read_local(&args.file, &args.env, Lint::Off).await?;
        let mut interrupts = Interrupts::new()?;
        let web = args.web.map(rekindle_web::listen).transpose()?;
        let data = DataFolder::new(args.data_dir.clone())?;
        // Disable the app's schedules, so that only the requested session runs.
        app.set("schedules", &[(); 0])?;
        if deployment_file.is_some() {
            check_deployment_file(&app, &args.file, &args.sizes, output)?;
            app.ignore_placement()?;
            app.use_temporary_directory(&data.path().join("tmp"))?;
        } else if std::io::stdin().is_terminal() {
            embedded::allow_debugging(&mut app, data.path())?;
        }
        let revision = app.in_place()?;
        for crash in &args.crash {
            check_role(&roles_with_code(&revision)?, "--crash", &crash.role)?;
        }
        let (tracker, crashed) = Tracker::new(&app);
        drop(tracker.follow(&id, args.crash.clone()));
        let is_tracked = !args.crash.is_empty() || deployment_file.is_some();
        let config = SiteConfig {
            public_url: web.as_ref().map(embedded::public_url).transpose()?,
            blobs: args.blobs.clone(),
            limits: args.limits.resolve(),
            resources: args.resources.clone(),
            probe: is_tracked.then(|| tracker.clone() as std::sync::Arc<dyn Probe>),
            ..SiteConfig::new(data.path().to_owned(), &global.log)
        };
        let site = embedded::start(config).await?;
        let (outcome, is_unfinished) = tokio::select! {
            biased;
            signal = interrupts.next() => (Ok(signalled(signal)), true),
            error = site.refusal() => (Err(error), false),
            never = crashes::report(&site, crashed, args.kill_leader) => match never {},
            played = play(&site, (args, global, output), revision, (launch, answers), web) => {
                crashes::warn_of_missed(&tracker);
                let is_paused = played.as_ref().is_ok_and(|(session, _)| session.status() == v1::AppStatus::Paused);
                let outcome = played.and_then(|(session, outputs)| match outputs {
                    Some(outputs) => outputs.summarize(&session, &tracker, output).map(|()| exit_status(&session, output)),
                    None => conclude(&session, output),
                });
                if args.web.is_some() && outcome.is_ok() {
                    say("the web server stays up until Ctrl-C");
                    interrupts.next().await;
                }
                (outcome, is_paused)
            }
        };
        site.stop_or_kill(async { _ = interrupts.next().await }).await;
        if is_unfinished {
            let separator = if id.starts_with('-') { '=' } else { ' ' };
            let id = shown(&shell_word(id.as_ref()));
            say(&match args.data_dir {
                Some(_) => format!("hint: the same command with --session{separator}{id} resumes the session"),
                None => "hint: with --data-dir, a later run can resume the session".to_owned(),
            });
        }
        outcome
    })
}

/// Returns the session once it has finished or paused, with its outputs if it is a deployment file's.
async fn play(
    site: &LocalSite,
    (args, global, output): (&Run, &Global, &Output),
    revision: v1::DeployRequest,
    (mut launch, answers): (Launch, Answers),
    web: Option<TcpListener>,
) -> Result<(v1::AppSession, Option<Outputs>)> {
    let (client, id) = (embedded::client(site, global)?, launch.request.id.clone());
    let is_deployment = is_deployment_file(&args.file);
    launch.request.app = with_workflow(&embedded::deploy(site, global, revision).await?.app, args.workflow.as_deref());
    // Without an input, the command continues the session that has the id.
    launch.request.reuse_existing = launch.request.input.is_none();
    if is_deployment {
        refuse_finished(&client, &id, "choose another --data-dir").await?;
        launch.continue_stored(&client, &args.file).await?;
    }
    let is_stored = launch.is_stored();
    if !launch.start(&client).await.map_err(with_workflow_hint)?.1 || is_stored {
        resume(&client, &id).await?;
    }
    if let Some(web) = web {
        say(&format!("web UI: http://{}/", web.local_addr()?));
        say(&format!("HTTP API: http://{}/api/v1/sessions/{}", web.local_addr()?, shown(&id)));
        let served = Site::new(&web, site.client()?, Access::OwnUser)?;
        rekindle_web::serve(web, served)?;
    }
    let tracebacks = RefCell::new(BTreeMap::new());
    let outputs = is_deployment.then(RefCell::<Outputs>::default);
    let (questions, asked) = tokio::sync::mpsc::unbounded_channel();
    let report = |mut event: Event| {
        match (&mut event, &outputs) {
            (Event::Output(role, item), Some(outputs)) => return outputs.borrow_mut().add(role, item, output),
            // A JSON-lines worker gives its lines no level.
            (Event::Log(line), Some(_)) if line.level == "info" => {
                say(&format!("{}: {}", shown(&line.role), shown(&line.text)));
                return Ok(());
            }
            (Event::Log(line), _) => shorten_repeated_traceback(line, &mut tracebacks.borrow_mut()),
            _ => {}
        }
        say(&event.text());
        if let Event::Question(role, question) = event {
            drop(questions.send((role, question)));
        }
        Ok(())
    };
    let session = tokio::select! {
        session = watch::follow(&client, &id, report) => session?,
        never = answers.serve(&client, &id, asked) => match never {},
        never = progress::show(&client, &id, args.plain) => match never {},
    };
    progress::conclude(&client, &id).await;
    Ok((session, outputs.map(RefCell::into_inner)))
}

fn with_workflow_hint(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_WORKFLOW" => {
            exit::usage(format!("{error}\nhint: --workflow chooses the one to run"))
        }
        _ => error,
    }
}

/// Shortens a repeated traceback, since a restarted role usually fails in the same way. `last` has each role's previous traceback.
fn shorten_repeated_traceback(line: &mut v1::AppLogLine, last: &mut BTreeMap<String, String>) {
    let is_traceback = line.level == "error" && line.text.trim_end().contains('\n');
    if is_traceback && last.insert(line.role.clone(), line.text.clone()).is_some_and(|last| last == line.text) {
        "the same traceback as above".clone_into(&mut line.text);
    }
}

/// Resumes a session of an earlier run if it is paused, with the current settings if its protocol is the same.
async fn resume(client: &Client, id: &str) -> Result<()> {
    let request = |action| control_request(id, action, None);
    if client.get_app_session(id).await?.status() == v1::AppStatus::Paused {
        if let Err(error) = client.control_app_session(request(AppAction::Upgrade)).await {
            say(&format!("it stays on its version: {}", shown(&error.to_string())));
        }
        client.control_app_session(request(AppAction::Resume)).await?;
    }
    Ok(())
}
