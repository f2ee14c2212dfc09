//! Runs the sessions of a crash test, in which the other roles are either recorded or replayed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rekindle_console::outputs::Reader;
use rekindle_console::start::{Prepared, prepare_sized};
use rekindle_console::terminal::stderr_log::say;
use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_rpc::Client;
use rekindle_statemachine::spec::{ProcessSpec, RoleSpec};
use tokio::time::sleep;

use super::Options;
use super::compare::{Difference, FieldPaths, Outputs, differences, output_differences};
use super::recording::{self, Event};

/// How often a session is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A session is stuck if it makes no progress for this long, and for `STALL_FACTOR` times the baseline's longest pause.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other roles may be idle while an external role has to send.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
const STALL_FACTOR: u32 = 4;
/// Restarts that the tested deployment must allow, whatever its file specifies.
const MIN_RESTART_BUDGET: u32 = 20;

/// Name of the first session, in which every role runs its real worker.
const BASELINE_SESSION: &str = "as-it-is";

/// The tested role and the deployment in which it runs.
pub(super) struct Harness {
    tested: String,
    folder: PathBuf,
    /// The baseline deployment: every role runs its real worker, and the messages of the other roles are recorded.
    own: Prepared,
    /// Roles whose messages come from `session signal`.
    external: Vec<String>,
    deployment: (PathBuf, Vec<(String, String)>, BTreeMap<String, u16>),
}

/// The messages that the other roles sent and received in the baseline session.
pub(super) struct Recording {
    /// The number of events that the tested role performed.
    pub(super) events: u64,
    /// The events of each other role.
    lines: Vec<(String, Vec<Event>)>,
    /// The outputs of the tested role.
    outputs: Outputs,
    /// Whether the baseline session ran to completion.
    ends: bool,
    /// The deployment in which every role except the tested one is replayed.
    cast: Prepared,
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
    /// The session stalled, with a description of what each role was waiting for.
    Silent(String),
}

/// The result of a session in which only the tested role runs its real worker.
pub(super) struct ReplayResult {
    pub(super) end: End,
    pub(super) differences: Vec<Difference>,
    pub(super) recoveries: u32,
}

impl Harness {
    pub(super) fn new(args: &Options, folder: &Path) -> Result<Self> {
        let mut own = prepare_sized(&args.file, &args.env, &args.sizes)?;
        rekindle_console::preflight::check_scripts(&own)?;
        let external = own.roles().filter(|(_, role)| role.is_external());
        let external: Vec<String> = external.map(|(name, _)| name.to_owned()).collect();
        if external.contains(&args.role) {
            bail!("role `{}` is external, so it has no worker to test\nhint: name another role with --role", args.role);
        }
        let program = std::env::current_exe()?.to_str().context("the path of this program is not UTF-8")?.to_owned();
        let notes = folder.to_str().context("the path of the temporary directory is not UTF-8")?.to_owned();
        own.change_roles(|name, role| {
            if name != args.role {
                let recorder = [&program, "stand-in", "record", &notes, "--"].map(str::to_owned);
                role.command.splice(0..0, recorder);
            }
        });
        let deployment = (args.file.clone(), args.env.clone(), args.sizes.clone());
        Ok(Harness { tested: args.role.clone(), folder: folder.to_owned(), own, external, deployment })
    }

    pub(super) fn image(&self) -> &Image {
        &self.own.image
    }

    /// Runs and records the baseline session, until it ends or the tested role has performed `most` events.
    pub(super) async fn record(&self, client: &Client, most: u64) -> Result<Recording> {
        let enough = |session: &v1::Session, idle: Duration| {
            let now = |name: &str| session.roles.iter().find(|role| role.name == name)?.now.as_ref();
            if now(&self.tested).is_some_and(|now| now.position >= most) {
                return Ok(true);
            }
            let must_send = |now: &v1::RoleNow| !now.next.is_empty() && now.next.iter().all(|next| next.contains('!'));
            match self.external.iter().find(|name| idle > SIGNAL_TIMEOUT && now(name).is_some_and(must_send)) {
                Some(name) => bail!(
                    "the session waits for a signal from the external role `{name}`, and `rekindle test` sends none\n\
                     hint: test a copy of the deployment file in which `{name}` has a worker that sends fixed answers"
                ),
                None => Ok(false),
            }
        };
        let watched = watch(client, &self.own, BASELINE_SESSION, None, enough).await?;
        let ends = match watched.end {
            End::Completed => true,
            End::Enough => false,
            End::Stopped(why) | End::Silent(why) => bail!(
                "the session does not complete even without a crash: {why}\nhint: `rekindle run {}` shows it",
                self.deployment.0.display()
            ),
        };
        let others = self.image().roles.iter().filter(|name| **name != self.tested);
        let lines = others.map(|name| Ok((name.clone(), recording::read(&recording::said(&self.folder, name))?)));
        let lines: Vec<(String, Vec<Event>)> = lines.collect::<Result<_>>()?;
        let with_it = lines.iter().flat_map(|(_, events)| events).filter(|event| event.peer == self.tested);
        let events = u64::try_from(with_it.count())?;
        if events == 0 {
            bail!("{} has no event in this session, so there is nothing to test", self.tested);
        }
        let stall_timeout = STALL_TIMEOUT.max(watched.silence * STALL_FACTOR);
        let outputs = self.outputs(client, BASELINE_SESSION).await?;
        Ok(Recording { events, lines, outputs, ends, cast: self.played(ends)?, stall_timeout })
    }

    async fn outputs(&self, client: &Client, session: &str) -> Result<Outputs> {
        let given = Reader::new(session, Some((&self.tested, 0))).rest(client).await?;
        given.iter().map(|given| Ok((given.number, serde_json::from_str(given.data.get())?))).collect()
    }

    /// The deployment in which every role except the tested one is replayed.
    fn played(&self, ends: bool) -> Result<Prepared> {
        let mut prepared = prepare_sized(&self.deployment.0, &self.deployment.1, &self.deployment.2)?;
        let program = std::env::current_exe()?.to_str().context("the path of this program is not UTF-8")?.to_owned();
        let notes = self.folder.to_str().context("the path of the temporary directory is not UTF-8")?.to_owned();
        let mut command = vec![program, "stand-in".to_owned(), "play".to_owned(), notes];
        command.extend(ends.then(|| "--ends".to_owned()));
        prepared.change_roles(|name, role| {
            if name != self.tested {
                *role = RoleSpec {
                    mode: Mode::Stateless,
                    command: command.clone(),
                    environment: role.environment.clone(),
                    agent: None,
                    stall_timeout_ms: None,
                    fresh_at_borders: false,
                    process: ProcessSpec::default(),
                };
            }
        });
        prepared.allow_restarts(MIN_RESTART_BUDGET);
        Ok(prepared)
    }

    /// Replays the session without a crash, and returns the fields that differ anyway. Those differences are not caused by recovery.
    pub(super) async fn repeat(&self, client: &Client, script: &Recording) -> Result<FieldPaths> {
        let played = self.play(client, "again", script).await?;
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
            self.tested
        )
    }

    /// Runs one session against the recording.
    pub(super) async fn play(&self, client: &Client, session: &str, script: &Recording) -> Result<ReplayResult> {
        let heard = |name: &str| recording::read(&recording::heard(&self.folder, session, name));
        let differ = || -> Result<Vec<Difference>> {
            let each = script.lines.iter().map(|(name, said)| Ok(differences(&self.tested, name, said, &heard(name)?)));
            Ok(each.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
        };
        let over = |_: &v1::Session, _: Duration| {
            let mut played = true;
            for (name, said) in &script.lines {
                played &= heard(name)?.len() >= said.len();
            }
            // Once the tested role takes a different branch, the recording no longer applies.
            Ok((played && !script.ends) || differ()?.iter().any(|difference| difference.place.is_none()))
        };
        let watched = watch(client, &script.cast, session, Some(script.stall_timeout), over).await?;
        let mut differences = differ()?;
        if script.ends && matches!(watched.end, End::Completed) {
            differences.extend(output_differences(&script.outputs, &self.outputs(client, session).await?));
        }
        Ok(ReplayResult { end: watched.end, differences, recoveries: watched.recoveries })
    }
}

struct WatchResult {
    end: End,
    recoveries: u32,
    /// The longest period without progress.
    silence: Duration,
}

/// Starts a session and polls it until it ends, `over` returns `true`, or it makes no progress for `stall_timeout`.
async fn watch(
    client: &Client,
    prepared: &Prepared,
    session: &str,
    stall_timeout: Option<Duration>,
    over: impl Fn(&v1::Session, Duration) -> Result<bool>,
) -> Result<WatchResult> {
    prepared.start(client, session).await.context("the session did not start")?;
    let (mut reached, mut since, mut silence) = (Vec::new(), Instant::now(), Duration::ZERO);
    let mut reported = false;
    loop {
        let shown = client.get_session(session, false).await?;
        let summary = shown.summary.clone().context("a session without a summary")?;
        silence = silence.max(since.elapsed());
        let watched = |end| WatchResult { end, recoveries: summary.recoveries, silence };
        match SessionPhase::from_wire(summary.phase)? {
            SessionPhase::Completed => return Ok(watched(End::Completed)),
            SessionPhase::Paused | SessionPhase::Failed | SessionPhase::Cancelled => {
                return Ok(watched(End::Stopped(stopped(&shown, &summary))));
            }
            SessionPhase::Starting | SessionPhase::Running | SessionPhase::Recovering => {}
        }
        let now: Vec<_> = shown.roles.iter().map(|role| role.now.as_ref().map(|now| now.position)).collect();
        if now != reached {
            (reached, since) = (now, Instant::now());
        } else if over(&shown, since.elapsed())? {
            return Ok(watched(End::Enough));
        }
        if stall_timeout.is_some_and(|stall_timeout| since.elapsed() > stall_timeout) {
            return Ok(watched(End::Silent(waiting(&shown))));
        }
        // The first run has no time limit, because a worker may compute for long.
        if stall_timeout.is_none() && since.elapsed() > STALL_TIMEOUT && !std::mem::replace(&mut reported, true) {
            say(&format!("still waiting for the run without crashes; {}", waiting(&shown)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn stopped(session: &v1::Session, summary: &v1::SessionSummary) -> String {
    let trouble = session.roles.iter().find(|role| !role.trouble.is_empty());
    match trouble {
        Some(role) => format!("{} ({}: {})", summary.reason, role.name, role.trouble),
        None => summary.reason.clone(),
    }
}

fn waiting(session: &v1::Session) -> String {
    let waiting = session.roles.iter().filter(|role| !role.waiting.is_empty());
    let waiting: Vec<_> = waiting.map(|role| format!("{} {}", role.name, role.waiting)).collect();
    format!("no progress: {}", waiting.join("; "))
}
