//! Runs the sessions of a crash test, in which the other roles are either recorded or replayed.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::TryStreamExt;
use rekindle_console::apps::app_file::AppFile;
use rekindle_console::apps::lint::Lint;
use rekindle_console::apps::random_id;
use rekindle_console::terminal::stderr_log::say;
use rekindle_launch::json_lines::{COMMAND, Spec};
use rekindle_proto::v1::{self, AppAction, AppStatus};
use rekindle_protocol::network::declared_name;
use rekindle_rpc::Client;
use serde_json::json;
use tokio::time::sleep;

use super::deviations::{Difference, FieldPaths, Outputs, differences, output_differences};
use super::{Options, stand_in};
use crate::tracker::{Point, Progress, Tracker, Trail};

/// How often a session is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A session is stuck if it makes no progress for this long, and for `STALL_FACTOR` times the baseline's longest pause.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_FACTOR: u32 = 4;
/// How long the other roles may be idle while an external role can send.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster that runs one session at a time, and whose agent has the tracker as its probe.
pub struct Harness<'a> {
    pub options: &'a Options<'a>,
    pub client: Client,
    pub tracker: &'a Tracker,
}

/// The baseline session, in which every role has run its real worker.
pub(super) struct Recording {
    tested: String,
    /// The number of events that the tested role performed.
    pub(super) events: u64,
    /// What each other role did.
    others: BTreeMap<String, Trail>,
    /// The outputs of the tested role.
    outputs: Outputs,
    /// Whether the session ran to completion.
    ends: bool,
    /// The app in which every role except the tested one is replayed.
    cast: String,
    stall_timeout: Duration,
}

/// How a session ended.
#[derive(Debug)]
pub(super) enum End {
    /// The session completed.
    Completed,
    /// The test stopped watching early: the event limit or the end of the recording was reached, or the run diverged.
    Enough,
    /// The session was paused, failed or was cancelled, with the reason.
    Stopped(String),
    /// The session stalled, with the time for which it did.
    Silent(String),
}

/// The result of a session in which only the tested role runs its real worker.
pub(super) struct ReplayResult {
    pub(super) end: End,
    pub(super) differences: Vec<Difference>,
    pub(super) recoveries: u64,
    pub(super) has_crashed: bool,
}

struct Watched {
    end: End,
    session: v1::AppSession,
    /// As they were before the session was terminated.
    trails: BTreeMap<String, Trail>,
    /// The longest period without progress.
    silence: Duration,
}

impl Options<'_> {
    /// The deployment file as an app for the embedded cluster.
    pub async fn app(&self) -> Result<AppFile> {
        let mut app = AppFile::read_local(self.file, self.env, Lint::Off).await?;
        app.ignore_placement()?;
        // The recording has one instance of each role, and the file's limit must not forbid the test's own crash.
        app.set("evict_after_ms", &0)?;
        app.set("max_restarts", &())?;
        Ok(app)
    }
}

impl Harness<'_> {
    /// Runs and records the baseline session, until it ends or the tested role has performed the most events.
    pub(super) async fn record(&self, tested: &str) -> Result<Recording> {
        let app = self.client.deploy(self.options.app().await?.in_place()?).await?.app;
        let limit = Point { role: tested.to_owned(), events: self.options.events + 1 };
        self.tracker.follow(&random_id(), Vec::new()).limit = Some(limit);
        let Watched { end, session, mut trails, silence } = self.watch(&app, None, |it| it.has_reached_limit).await?;
        let failure = match end {
            End::Stopped(why) | End::Silent(why) => Some(why),
            End::Completed | End::Enough => trails
                .iter()
                .find(|(_, trail)| trail.starts > 1)
                .map(|(role, _)| format!("the worker of {role} was restarted")),
        };
        if let Some(why) = failure {
            let file = self.options.file.display();
            bail!("the session does not complete even without a crash: {why}\nhint: `rekindle run {file}` shows it");
        }
        let events = trails.remove(tested).map_or(0, |trail| trail.events);
        if events == 0 {
            bail!("{tested} has no event in this session, so there is nothing to test");
        }
        let ends = events <= self.options.events;
        let directory = self.options.directory.join(&session.id);
        std::fs::create_dir(&directory)?;
        for (role, trail) in &trails {
            stand_in::write_script(&directory, role, &trail.messages)?;
        }
        Ok(Recording {
            tested: tested.to_owned(),
            events: events.min(self.options.events),
            others: trails,
            outputs: self.outputs(&session.id, tested).await?,
            ends,
            cast: self.deploy_cast(tested, &directory, ends).await?,
            stall_timeout: STALL_TIMEOUT.max(silence * STALL_FACTOR),
        })
    }

    async fn outputs(&self, id: &str, role: &str) -> Result<Outputs> {
        let request = v1::AppOutputsRequest { id: id.to_owned(), role: role.to_owned(), after: 0, follow: false };
        let outputs: Vec<v1::AppOutput> = self.client.app_outputs(request).await?.try_collect().await?;
        let text =
            |output: &v1::AppOutput| output.payload.as_ref().map_or_default(|it| Bytes::copy_from_slice(&it.data));
        Ok(outputs.iter().map(|output| (output.number, text(output))).collect())
    }

    /// Deploys the app with stand-ins, and returns its name. The other members of the tested role's family keep their workers.
    async fn deploy_cast(&self, tested: &str, directory: &Path, ends: bool) -> Result<String> {
        let text = |path: &Path| path.to_str().map(str::to_owned).context("a path of the test is not UTF-8");
        let mut command = vec![text(&std::env::current_exe()?)?, "stand-in".into(), "play".into(), text(directory)?];
        command.extend(ends.then(|| "--ends".to_owned()));
        let mut app = self.options.app().await?;
        let mut roles = app.roles();
        for (name, own) in app.json_lines_workers().into_iter().filter(|(name, _)| name != declared_name(tested)) {
            let spec =
                Spec { command: command.clone(), roles: own.roles, line_bytes: own.line_bytes, ..Spec::default() };
            let count = roles[&name]["count"].clone();
            let command = json!([COMMAND[0], COMMAND[1], serde_json::to_string(&spec)?]);
            roles.insert(name, json!({"command": command, "count": count, "hosting": "process"}));
        }
        app.set("roles", &roles)?;
        Ok(self.client.deploy(app.in_place()?).await?.app)
    }

    /// Replays the session without a crash, and returns the fields that differ anyway. Those differences are not caused by recovery.
    pub(super) async fn repeat(&self, recording: &Recording) -> Result<FieldPaths> {
        let played = self.play(recording, None).await?;
        let choice = played.differences.iter().find(|difference| difference.place.is_none());
        let why = match (choice, played.end) {
            (Some(difference), _) => difference.text.clone(),
            (None, End::Stopped(why) | End::Silent(why)) => why,
            (None, End::Completed | End::Enough) => {
                return Ok(played.differences.into_iter().filter_map(|difference| difference.place).collect());
            }
        };
        bail!(
            "{} is not deterministic, even without a crash and with the same messages: {why}\n\
             hint: during the test, derive its choices from the messages that it receives, or from a fixed seed",
            recording.tested
        )
    }

    /// Runs one session against the recording, and kills the tested worker after this many events.
    pub(super) async fn play(&self, recording: &Recording, crash: Option<u64>) -> Result<ReplayResult> {
        let Recording { tested, others, ends, .. } = recording;
        let crashes = crash.map(|events| Point { role: tested.clone(), events });
        drop(self.tracker.follow(&random_id(), crashes.into_iter().collect()));
        // Another member of the family runs its real worker, and may resume in the middle of its recording.
        let is_played = |role: &str| declared_name(role) != declared_name(tested);
        let differ = |trails: &BTreeMap<String, Trail>| -> Vec<Difference> {
            let pairs = others.iter().filter_map(|(role, before)| Some((role, before, trails.get(role)?)));
            let pairs = pairs.filter(|(role, _, now)| is_played(role) || now.starts == 1);
            pairs.flat_map(|(role, before, now)| differences(tested, role, &before.messages, &now.messages)).collect()
        };
        let is_over = |progress: &Progress| {
            let length = |role: &String| progress.trails.get(role).map_or(0, |trail| trail.messages.len());
            let has_recovered = crash.is_none() || progress.trails.get(tested).is_some_and(|trail| trail.starts > 1);
            let has_played =
                others.iter().all(|(role, before)| !is_played(role) || length(role) >= before.messages.len());
            // Once the tested role takes a different branch, the recording no longer applies.
            (!ends && has_recovered && has_played) || differ(&progress.trails).iter().any(|it| it.place.is_none())
        };
        let Watched { end, session, trails, .. } =
            self.watch(&recording.cast, Some(recording.stall_timeout), is_over).await?;
        let has_crashed = crash.is_some() && self.tracker.progress().crashes.is_empty();
        let mut differences = differ(&trails);
        if *ends && matches!(end, End::Completed) {
            differences.extend(output_differences(&recording.outputs, &self.outputs(&session.id, tested).await?));
        }
        Ok(ReplayResult { end, differences, recoveries: session.recoveries.len() as u64, has_crashed })
    }

    /// Starts the tracker's session and polls it until it ends, `is_over` holds, or it makes no progress for `stall_timeout`.
    async fn watch(
        &self,
        app: &str,
        stall_timeout: Option<Duration>,
        is_over: impl Fn(&Progress) -> bool,
    ) -> Result<Watched> {
        let id = self.tracker.progress().session.clone();
        self.tracker.progress().records_messages = true;
        let sizes = self.options.sizes.clone();
        let request = v1::AppStartRequest { app: app.to_owned(), id: id.clone(), sizes, ..Default::default() };
        self.client.start_app_session(request).await.context("the session did not start")?;
        let mut reached = 0;
        let mut since = Instant::now();
        let mut silence = Duration::ZERO;
        let mut has_reported = false;
        let (end, session) = loop {
            let session = self.client.get_app_session(&id).await?;
            silence = silence.max(since.elapsed());
            match session.status() {
                AppStatus::Completed => break (End::Completed, session),
                AppStatus::Delayed | AppStatus::Queued | AppStatus::Running | AppStatus::Waiting => {}
                _ => break (End::Stopped(session.reason.clone()), session),
            }
            let events: u64 = self.tracker.progress().trails.values().map(|trail| trail.events).sum();
            if std::mem::replace(&mut reached, events) != events {
                since = Instant::now();
            } else if is_over(&self.tracker.progress()) {
                break (End::Enough, session);
            }
            if let Some(timeout) = stall_timeout.filter(|timeout| since.elapsed() > *timeout) {
                break (End::Silent(format!("no progress for {} s", timeout.as_secs())), session);
            }
            // The first run has no time limit, because a worker may compute for long.
            if stall_timeout.is_none() && since.elapsed() > SIGNAL_TIMEOUT {
                self.refuse_external_turn(&id).await?;
                if since.elapsed() > STALL_TIMEOUT && !std::mem::replace(&mut has_reported, true) {
                    say("still waiting for the run without crashes");
                }
            }
            sleep(POLL_INTERVAL).await;
        };
        let trails = self.tracker.progress().trails.clone();
        let terminate = v1::AppControlRequest { id, action: AppAction::Terminate.into(), ..Default::default() };
        // A session that has finished refuses.
        drop(self.client.control_app_session(terminate).await);
        Ok(Watched { end, session, trails, silence })
    }

    async fn refuse_external_turn(&self, id: &str) -> Result<()> {
        match self.client.allowed_app_messages(id).await?.first() {
            Some(v1::AppAllowedMessage { role, .. }) => bail!(
                "the session waits for a signal from the external role `{role}`, and `rekindle test` sends none\n\
                 hint: test a copy of the deployment file in which `{role}` has a worker that sends fixed answers"
            ),
            None => Ok(()),
        }
    }
}
