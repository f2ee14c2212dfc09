//! Feeds recorded sessions to an agent engine that only replays them against new code (trials), and collects its findings.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use rekindle_agent_core::{Effect, Engine, ProcessId};
use rekindle_console::apps::millis;
use rekindle_model::directive::{Assignment, Finding, ToAgent, ToLeader};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::roles::Hosting;
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_node::apps::{Changes, Exported, SessionTrials, Verdict, count_verdict};
use rekindle_proto::v1;
use rekindle_wire::frames::{self, Frame, FromWorker, InstanceId};
use tokio::time::{Instant, sleep, sleep_until};

use super::Pipe;
use crate::simulated::without_extra_processes;

const REVISION: RevisionId = RevisionId(1);
const CONCURRENT_TRIALS: usize = 128;
/// If no trial begins or ends for this long, the open ones hang.
const FINDING_TIMEOUT: Duration = Duration::from_mins(2);

/// The engine then aborts a finished instance, instead of killing its process.
pub(super) fn in_one_process(spec: &RevisionSpec) -> RevisionSpec {
    without_extra_processes(spec, Hosting::Shared { processes: Some(1) })
}

fn now() -> EntryTime {
    EntryTime(millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()))
}

pub(super) async fn run(
    pipe: &mut Pipe,
    spec: &Arc<RevisionSpec>,
    roles: &BTreeSet<String>,
    sessions: impl Stream<Item = Result<Exported>>,
) -> Result<v1::DeployCheckReply> {
    let mut trials = Trials::new(spec);
    let changes = Changes::default();
    let mut sessions = pin!(sessions.fuse());
    loop {
        let wake = trials.settle(pipe);
        if sessions.is_done() && trials.open.is_empty() {
            return Ok(trials.into_report(&spec.app));
        }
        let has_capacity = trials.waiting.is_empty() && trials.open.len() < CONCURRENT_TRIALS;
        tokio::select! {
            biased;
            frame = pipe.read() => trials.accept(frame?),
            session = sessions.next(), if has_capacity && !sessions.is_done() => {
                if let Some(session) = session.transpose()? {
                    let id = session.id().to_owned();
                    match session.into_trials(spec, roles, &changes).await {
                        Ok(session) => trials.advance(session, None),
                        Err(verdict) => trials.verdicts.push((id, *verdict)),
                    }
                }
            }
            () = sleep(wake.unwrap_or(FINDING_TIMEOUT)) => {}
            () = sleep_until(trials.progressed + FINDING_TIMEOUT), if !trials.open.is_empty() => trials.give_up(),
        }
    }
}

struct Trials {
    engine: Engine,
    instances: BTreeMap<InstanceId, ProcessId>,
    /// A trial waits while another copy with its generation is open.
    waiting: VecDeque<(Assignment, SessionTrials)>,
    /// The sessions in the engine.
    open: BTreeMap<Generation, SessionTrials>,
    verdicts: Vec<(String, Verdict)>,
    progressed: Instant,
    has_hung: bool,
}

impl Trials {
    fn new(spec: &Arc<RevisionSpec>) -> Self {
        let mut engine = Engine::with_blob_store();
        engine.handle_directive(ToAgent::TrialCode(REVISION, Arc::clone(spec)), now());
        Trials {
            engine,
            instances: BTreeMap::new(),
            waiting: VecDeque::new(),
            open: BTreeMap::new(),
            verdicts: Vec::new(),
            progressed: Instant::now(),
            has_hung: false,
        }
    }

    /// Queues the session's next trial, or notes its verdict. `finding` is that of its last trial.
    fn advance(&mut self, mut session: SessionTrials, finding: Option<Finding>) {
        let id = session.id().to_owned();
        match session.advance(finding) {
            Ok(_) if self.has_hung => {
                self.verdicts.push((id, Finding::Unchecked("earlier replays did not finish".to_owned()).into()));
            }
            Ok(assignment) => self.waiting.push_back((Assignment { revision: REVISION, ..assignment }, session)),
            Err(verdict) => self.verdicts.push((id, *verdict)),
        }
    }

    fn accept(&mut self, frame: Frame<FromWorker>) {
        if let Some(process) = self.instances.get(&frame.instance) {
            self.engine.accept(*process, frame, now());
        }
    }

    /// Runs the engine until it needs input. Returns the time until its next deadline.
    fn settle(&mut self, pipe: &mut Pipe) -> Option<Duration> {
        loop {
            while let Some((assignment, session)) =
                self.waiting.pop_front_if(|(next, _)| !self.open.contains_key(&next.generation))
            {
                self.open.insert(assignment.generation, session);
                self.progressed = Instant::now();
                self.engine.handle_directive(ToAgent::Trial(Box::new(assignment)), now());
            }
            let (effects, deadline) = self.engine.poll(now());
            if effects.is_empty() {
                return deadline.map(|at| Duration::from_millis(at.0.saturating_sub(now().0)));
            }
            for effect in effects {
                self.perform(effect, pipe);
            }
        }
    }

    fn perform(&mut self, effect: Effect, pipe: &mut Pipe) {
        match effect {
            Effect::Spawn { process, .. } => {
                let header = FromWorker::Hello { protocol: frames::VERSION, editions: <_>::default() };
                self.engine.accept(process, Frame { instance: InstanceId(0), header, body: Bytes::new() }, now());
            }
            Effect::Kill(process) => self.engine.exited(process, "stopped responding", now()),
            Effect::Write(process, frame) => {
                self.instances.insert(frame.instance, process);
                pipe.queue(&frame);
            }
            Effect::SendToLeader(ToLeader::Finding { session, finding: Some(finding), .. }) => {
                if let Some(session) = self.open.remove(&session) {
                    self.advance(session, Some(finding));
                }
                self.progressed = Instant::now();
            }
            _ => {}
        }
    }

    fn give_up(&mut self) {
        self.has_hung = true;
        let overdue = format!("its replay did not finish within {} s", FINDING_TIMEOUT.as_secs());
        for (session, trials) in std::mem::take(&mut self.open) {
            self.engine.handle_directive(ToAgent::Revoke { session, epoch: None }, now());
            self.verdicts.push((trials.id().to_owned(), Finding::Differs(overdue.clone()).into()));
        }
    }

    fn into_report(mut self, app: &str) -> v1::DeployCheckReply {
        let mut report = v1::DeployCheckReply { app: app.to_owned(), ..Default::default() };
        self.verdicts.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (id, verdict) in self.verdicts {
            count_verdict(&mut report, id, verdict, usize::MAX);
        }
        report
    }
}
