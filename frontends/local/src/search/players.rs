//! Tracks the roles of one test run across their restarts, and holds their frames so that they are delivered in a fixed
//! order.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use rekindle_model::interactions::ledger::EditionRules;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_protocol::network::declared_name;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use super::history::History;
use super::link::Link;
use super::messages::{Directive, State};
use super::plan::Plan;
use super::replays::Replays;

/// One role of one session.
#[derive(Default)]
pub(super) struct Player {
    /// See [`Plan::name_of`].
    pub(super) name: String,
    /// The same for all players that run one function.
    pub(super) family: String,
    pub(super) spec: Arc<RevisionSpec>,
    pub(super) instance: InstanceId,
    /// As of the last poll.
    pub(super) state: State,
    pub(super) inbox: VecDeque<Frame<ToWorker>>,
    pub(super) outbox: VecDeque<Frame<FromWorker>>,
    /// Descriptions of the frames that the journal records. A crash after any other frame equals a crash before it.
    pub(super) events: History,
    /// Descriptions of all that the role has waited for before any stop.
    pub(super) requests: History,
    pub(super) replays: Replays,
    /// The requests that the cluster has not answered.
    pub(super) waits: BTreeMap<u64, Wait>,
    /// The number of frames that the cluster has written to the instance.
    pub(super) seen: u64,
    pub(super) has_started: bool,
    pub(super) has_reported_idle: bool,
    pub(super) rules: EditionRules,
    pub(super) is_stopped: bool,
}

pub(super) enum Wait {
    Message {
        from: Option<String>,
    },
    /// A rollback withdraws a question, and drops its answer.
    Signal {
        name: String,
        is_question: bool,
    },
    Step {
        name: String,
        key: String,
    },
    Child {
        name: String,
    },
    Timer,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Message { from: Some(from) } => write!(f, "a message from `{from}`"),
            Wait::Message { from: None } => f.write_str("a message"),
            Wait::Signal { name, .. } => write!(f, "the signal `{name}`"),
            Wait::Step { name, .. } => write!(f, "step `{name}`"),
            Wait::Child { name } => write!(f, "the child `{name}`"),
            Wait::Timer => f.write_str("a timer"),
        }
    }
}

impl Player {
    pub(super) fn has_frames(&self) -> bool {
        !self.inbox.is_empty() || !self.outbox.is_empty()
    }

    pub(super) fn is_busy(&self) -> bool {
        matches!(self.state, State::Busy(_))
    }

    /// Whether a test means it by this name. The family of a child is `APP.WORKFLOW/ROLE`, or just `APP/ROLE`.
    pub(super) fn is_called(&self, name: &str) -> bool {
        let in_app = self.family.split_once('/').map(|(_, role)| format!("{}/{role}", self.spec.app));
        self.name == name || self.family == name || in_app.as_deref() == Some(name)
    }

    pub(super) fn note_received(&mut self, header: &ToWorker) {
        self.has_started |= matches!(header, ToWorker::Start { .. });
        self.has_reported_idle = false;
        let awaited = |request: &u64| self.waits.get(request).map_or_else(|| "an answer".to_owned(), Wait::to_string);
        let (request, event) = match header {
            ToWorker::Message { request, from, label, .. } => (request, format!("received `{label}` from `{from}`")),
            ToWorker::Result { request, .. } => (request, format!("finished {}", awaited(request))),
            ToWorker::Signal { request, .. } => (request, format!("received {}", awaited(request))),
            ToWorker::Child { request, id, status, .. } => {
                (request, format!("learned that the child `{id}` is {status}"))
            }
            ToWorker::Fired { request, .. } => (request, "woke from a sleep".to_owned()),
            ToWorker::Stop { .. } | ToWorker::Cancel { .. } => {
                self.is_stopped = true;
                return self.events.push("was cancelled".to_owned());
            }
            _ => return,
        };
        self.waits.remove(request);
        self.events.push(event);
    }

    pub(super) fn note_sent(&mut self, header: &FromWorker, counts_notices: bool) {
        self.has_reported_idle = false;
        self.replays.note_sent(header);
        match header {
            FromWorker::Memo { key, .. } => self.rules = EditionRules::entered_by(key).unwrap_or(self.rules),
            FromWorker::Send { to, label, .. } => self.events.push(format!("sent `{label}` to `{to}`")),
            FromWorker::Output { .. } => self.events.push("emitted an output".to_owned()),
            // A restored role may save the same checkpoint again.
            FromWorker::Checkpoint { .. } if self.events.is_replaying() => {}
            FromWorker::Checkpoint { .. } => {
                self.events.push("saved a checkpoint".to_owned());
                self.events.note_checkpoint();
                self.requests.note_checkpoint();
            }
            FromWorker::Call { request: None, .. } if counts_notices => self.events.push("started a child".to_owned()),
            FromWorker::DeadLetters { .. } if counts_notices => self.events.push("reported dead letters".to_owned()),
            FromWorker::Cancelled | FromWorker::Done { .. } => self.waits.clear(),
            _ => {
                let Some((request, wait)) = Wait::of(header) else { return };
                if !self.is_stopped {
                    self.requests.push(wait.to_string());
                }
                // The role has taken the result of a foreseen step from a forecast, and gets no answer.
                if header.is_foreseen() {
                    self.events.push(format!("finished {wait}"));
                } else {
                    self.waits.insert(request, wait);
                }
            }
        }
    }
}

impl Wait {
    /// The request that a frame makes.
    pub(super) fn of(header: &FromWorker) -> Option<(u64, Wait)> {
        Some(match header {
            FromWorker::Receive { request, from, .. } => (*request, Wait::Message { from: from.clone() }),
            FromWorker::Step { request, key, name, .. } => {
                (*request, Wait::Step { name: name.clone(), key: key.clone() })
            }
            FromWorker::Call { request, name, .. } => ((*request)?, Wait::Child { name: name.clone() }),
            FromWorker::Sleep { request, .. } => (*request, Wait::Timer),
            FromWorker::Listen { request, name, callback, exclusive, .. } => {
                let name = if *callback { "callback" } else { name };
                (*request, Wait::Signal { name: name.to_owned(), is_question: *callback || *exclusive })
            }
            _ => return None,
        })
    }
}

#[derive(Default)]
pub(super) struct Players {
    /// In the order of their first starts, which is that of their turns.
    pub(super) all: Vec<Player>,
    by_name: BTreeMap<String, usize>,
    /// Without the instances that the search has crashed.
    by_instance: BTreeMap<InstanceId, usize>,
    /// The app and the first frames of each instance whose `start` has yet to name its role.
    unnamed: BTreeMap<InstanceId, (String, Vec<Frame<ToWorker>>)>,
}

impl Players {
    pub(super) fn named(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    pub(super) fn running(&self, instance: InstanceId) -> Option<usize> {
        self.by_instance.get(&instance).copied()
    }

    /// Whether runs may differ. They then share no outcomes, and only the way in which they end is compared.
    pub(super) fn may_roll_back(&self) -> bool {
        self.all.iter().flat_map(|player| player.spec.policies.values()).any(|policy| *policy != Policy::Replay)
    }

    /// The events by role: first the session's roles with code, even those that never started, and then those of its children.
    pub(super) fn events(&self, target: &RevisionSpec) -> Vec<(String, Vec<String>)> {
        let own = target.network.roles.iter().map(|role| &role.name).filter(|name| !target.is_external(name));
        let others = self.all.iter().map(|player| &player.name).filter(|name| target.network.role(name).is_none());
        let events = |name: &str| self.named(name).map_or_default(|at| self.all[at].events.to_vec());
        own.chain(others).map(|name| (name.clone(), events(name))).collect()
    }

    pub(super) fn launch(&mut self, instance: InstanceId, app: &str) {
        self.unnamed.insert(instance, (app.to_owned(), Vec::new()));
    }

    /// Forgets a player's instance with its waiting frames, and returns it.
    pub(super) fn crash(&mut self, at: usize) -> InstanceId {
        let player = &mut self.all[at];
        player.inbox.clear();
        player.outbox.clear();
        player.state = State::Gone;
        self.by_instance.remove(&player.instance);
        player.instance
    }

    /// Keeps a frame of the test's process for its player's turn.
    pub(super) fn queue_outgoing(&mut self, frame: Frame<FromWorker>) {
        if let Some(at) = self.running(frame.instance) {
            self.all[at].outbox.push_back(frame);
        }
    }

    /// Keeps a frame of the cluster for its player's turn.
    pub(super) fn queue_incoming(&mut self, frame: Frame<ToWorker>, plan: &Plan, link: &mut Link) {
        let instance = frame.instance;
        if let ToWorker::Start { session, role, workflow, .. } = &frame.header
            && let Some((app, frames)) = self.unnamed.remove(&instance)
        {
            let name = plan.name_of(session, role);
            link.direct(&Directive::Launched { instance: instance.0, app: &app, workflow, role: &name });
            let spec = plan.spec(&app, workflow).unwrap_or(&plan.target);
            let at = self.named(&name).unwrap_or_else(|| self.add(name, role, spec));
            self.by_instance.insert(instance, at);
            let player = &mut self.all[at];
            player.instance = instance;
            player.waits.clear();
            player.seen = frames.len() as u64;
            player.inbox.extend(frames);
        }
        if let Some((_, frames)) = self.unnamed.get_mut(&instance) {
            frames.push(frame);
        } else if let Some(at) = self.running(instance) {
            let player = &mut self.all[at];
            player.seen += u64::from(player.instance == instance);
            player.inbox.push_back(frame);
        }
    }

    fn add(&mut self, name: String, role: &str, spec: &Arc<RevisionSpec>) -> usize {
        let declared = declared_name(role);
        let family = if name == role { declared.to_owned() } else { format!("{}/{declared}", spec.name()) };
        self.by_name.insert(name.clone(), self.all.len());
        self.all.push(Player { name, family, spec: Arc::clone(spec), ..Player::default() });
        self.all.len() - 1
    }
}
