//! Pairs the sends and receives in a session's journals, and uses [`recovery_line`] to find how far each role must roll back.
//!
//! Every message that a role receives after its checkpoint is stored, retained by the agent, or sent again by a replay. So only orphans
//! move the line: messages that are received before it and sent after it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::network::{CRASH, Cursor, Network, Transition};
use rekindle_protocol::recovery::line::{RoleRun, Run, recovery_line};
use rekindle_protocol::recovery::policy::{FailureKind, Mode, Retention};

use crate::ids::EntryTime;
use crate::journal::{Event, Journal, Progress};
use crate::revision::RevisionSpec;
use crate::revision::widening::Scope;

/// A role's events since its checkpoint.
#[derive(Debug)]
pub struct Timeline<'a> {
    pub base: Cow<'a, Progress>,
    pub events: &'a [Event],
    pub is_external: bool,
}

impl Timeline<'_> {
    pub fn end(&self) -> u64 {
        self.base.position + self.events.len() as u64
    }

    /// Its events with their positions. An event's position is the number of events before it.
    pub fn numbered(&self) -> impl DoubleEndedIterator<Item = (u64, &Event)> {
        self.events.iter().enumerate().map(|(at, event)| (self.base.position + at as u64, event))
    }
}

/// One message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exchange<'a> {
    pub from: RoleId,
    pub to: RoleId,
    pub label: &'a str,
    /// The position of its send; `None` if that is before the sender's checkpoint.
    pub sent: Option<u64>,
    /// The position of its receive; `None` if it is in transit, was discarded, or is before the receiver's checkpoint.
    pub received: Option<u64>,
}

/// Where a role may resume.
#[derive(Clone, Debug, Default)]
pub struct Points {
    /// The role must roll back at least to this position. If that is the end of its journal, it only has to restart.
    pub bound: Option<u64>,
    /// If it cannot replay: the positions of its checkpoints after the journal's, ascending.
    pub checkpoints: Option<Vec<u64>>,
}

#[derive(Debug)]
pub struct Trace<'a> {
    pub network: &'a Network,
    pub timelines: Vec<Timeline<'a>>,
    /// In causal order: a message comes after every message that its sender had received.
    pub exchanges: Vec<Exchange<'a>>,
    /// For each role, its sends and receives of the messages whose two ends are both in the journals: the position, and the index into
    /// `exchanges`.
    moves: Vec<Vec<(u64, usize)>>,
    /// Each role's state at the end of its journal; `None` if the journal cannot be followed that far.
    pub states: Vec<Option<StateId>>,
}

/// The state of one role while its journal is traversed.
struct Walker {
    cursor: Cursor,
    sent: Counts,
    received: Counts,
    passed: usize,
}

struct Walk<'a, 't, F> {
    network: &'a Network,
    timelines: &'t [Timeline<'a>],
    earlier: F,
    exchanges: Vec<Exchange<'a>>,
    /// Indexes into `exchanges`, by sender, receiver and number within the channel.
    in_transit: BTreeMap<(RoleId, RoleId, u64), usize>,
}

impl<'a> Trace<'a> {
    /// `earlier` returns the label of a message that was sent before its sender's checkpoint, given its sender, receiver and number.
    pub fn new(
        network: &'a Network,
        timelines: Vec<Timeline<'a>>,
        earlier: impl Fn(RoleId, RoleId, u64) -> Option<&'a str>,
    ) -> Self {
        let start = |Timeline { base, .. }: &Timeline<'_>| Walker {
            cursor: base.cursor.clone(),
            sent: base.sent.clone(),
            received: base.received.clone(),
            passed: 0,
        };
        let mut walkers: Vec<Walker> = timelines.iter().map(start).collect();
        let mut walk =
            Walk { network, timelines: &timelines, earlier, exchanges: Vec::new(), in_transit: BTreeMap::new() };
        let mut has_passed = true;
        while std::mem::take(&mut has_passed) {
            for (role, walker) in network.role_ids().zip(&mut walkers) {
                while walk.pass(role, walker).is_some() {
                    (walker.passed, has_passed) = (walker.passed + 1, true);
                }
            }
        }
        let exchanges = walk.exchanges;
        let mut moves = vec![Vec::new(); timelines.len()];
        for (at, exchange) in exchanges.iter().enumerate() {
            if let Some((sent, received)) = exchange.sent.zip(exchange.received) {
                moves[exchange.from.index()].push((sent, at));
                moves[exchange.to.index()].push((received, at));
            }
        }
        for own in &mut moves {
            own.sort_unstable();
        }
        let ends = walkers.iter().zip(&timelines);
        let states =
            ends.map(|(walker, own)| (walker.passed == own.events.len()).then(|| walker.cursor.state())).collect();
        Trace { network, timelines, exchanges, moves, states }
    }

    /// Builds the trace of journals from the replicated state.
    pub fn of(spec: &RevisionSpec, network: &'a Network, journals: &[&'a Journal]) -> Self {
        let timelines = network.roles.iter().zip(journals).map(|(machine, journal)| Timeline {
            base: journal.checkpoint.as_ref().map_or_else(
                || Cow::Owned(Progress::start(Cursor::at(machine.initial), EntryTime::default())),
                |checkpoint| Cow::Borrowed(&checkpoint.progress),
            ),
            events: &journal.events,
            is_external: spec.is_external(&machine.name),
        });
        let mut stored = BTreeMap::new();
        for (to, journal) in network.role_ids().zip(journals) {
            stored.extend(journal.stored.iter().map(|it| ((it.from, to, it.index), it.message.label.as_str())));
        }
        Trace::new(network, timelines.collect(), |from, to, index| stored.get(&(from, to, index)).copied())
    }

    /// The greatest position of each role at which it can resume and has received no orphan.
    ///
    /// # Panics
    /// If `points` does not have one entry for each role.
    pub fn line(&self, points: &[Points]) -> Vec<u64> {
        let (machines, runs) = self.network.role_ids().zip(points).map(|(role, its)| self.run_of(role, its)).unzip();
        let names = self.network.roles.iter().map(|role| role.name.clone()).collect();
        let image = Image { name: self.network.name.clone(), roles: names, machines };
        // Invariant: `run_of` makes each history from its machine's edges, and puts no checkpoint past its end.
        let line =
            recovery_line(&Run { image: &image, retention: Retention::Durable, roles: runs }).expect("a valid run");
        let positions = line.roles.iter().zip(points).enumerate().map(|(at, (kept, points))| {
            let kept = kept.position.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
            let undone = self.moves[at].get(kept).map(|(position, _)| *position);
            let timeline = &self.timelines[at];
            match (undone.into_iter().chain(points.bound).min(), &points.checkpoints) {
                (None, _) => timeline.end(),
                (Some(bound), None) => bound,
                (Some(bound), Some(saved)) => {
                    saved.iter().copied().rfind(|saved| *saved <= bound).unwrap_or(timeline.base.position)
                }
            }
        });
        positions.collect()
    }

    /// The line that would result if every role failed. For a role that cannot replay, `checkpoints` returns its [`Points::checkpoints`].
    pub fn stable_line(&self, checkpoints: impl Fn(RoleId) -> Option<Vec<u64>>) -> Vec<u64> {
        let points = self.network.role_ids().zip(&self.timelines).map(|(role, timeline)| {
            let checkpoints = checkpoints(role);
            Points { bound: checkpoints.is_some().then(|| timeline.end()), checkpoints }
        });
        self.line(&points.collect::<Vec<_>>())
    }

    /// The roles that a recovery of this scope includes after the failure of some. With [`Scope::Line`], those that it may roll back.
    pub fn roles_in(&self, scope: Scope, spec: &RevisionSpec, failed: &[RoleId]) -> BTreeSet<RoleId> {
        if scope == Scope::All {
            return self.network.role_ids().collect();
        }
        let failures = failed.iter().map(|role| (*role, self.states.get(role.index()).copied().flatten()));
        spec.recovery_table_for(self.network).affected(failures)
    }

    /// Converts a role to the input of the recovery algorithm. The order of its messages is known, so a single state with one edge for each
    /// channel can stand in for its machine, even if that has forks.
    fn run_of(&self, role: RoleId, points: &Points) -> (Machine, Option<RoleRun>) {
        let moves = &self.moves[role.index()];
        let before = |position: u64| moves.partition_point(|(at, _)| *at < position);
        let bound = points.bound.unwrap_or(u64::MAX);
        let (mut edges, mut numbers) = (Vec::new(), BTreeMap::new());
        let steps = moves[..before(bound)].iter().map(|(_, at)| {
            let Exchange { from, to, .. } = self.exchanges[*at];
            let (direction, peer) = if from == role { (Direction::Send, to) } else { (Direction::Receive, from) };
            *numbers.entry((from, to)).or_insert_with(|| {
                let action = Action { direction, peer, label: String::new(), payload: Vec::new() };
                edges.push(Edge { action, to: StateId(0) });
                u16::try_from(edges.len() - 1).unwrap_or(u16::MAX)
            })
        });
        let history = History { steps: steps.collect(), ..History::default() };
        let saved = points.checkpoints.iter().flatten().filter(|saved| **saved <= bound);
        let run = RoleRun {
            history,
            mode: if points.checkpoints.is_some() { Mode::Checkpoint } else { Mode::Stateless },
            checkpoints: saved.map(|saved| before(*saved) as u64).collect(),
            fresh_at_borders: false,
            failed: points.bound.map(|_| FailureKind::Worker),
            lost: <_>::default(),
        };
        (Machine { initial: StateId(0), states: vec![State { name: String::new(), edges, border: false }] }, Some(run))
    }

    /// The first message that a role has received and whose send is past the line.
    pub fn first_orphan(&self, role: RoleId, line: &[u64]) -> Option<&Exchange<'a>> {
        let mut own = self.moves[role.index()].iter().map(|(_, at)| &self.exchanges[*at]);
        own.find(|it| it.to == role && it.sent.is_some_and(|sent| sent >= line[it.from.index()]))
    }

    /// For each role, the earliest position to which it can go back without undoing a message that has led to a checkpoint.
    pub fn floors(&self) -> Vec<u64> {
        let mut sent: Vec<Counts> = self.timelines.iter().map(|it| it.base.sent.clone()).collect();
        let sends = self.exchanges.iter().filter_map(|it| Some((it, it.sent?, sent[it.from.index()].add(it.to))));
        let mut floors: Vec<u64> = self.timelines.iter().map(|it| it.base.position).collect();
        for (Exchange { from, to, received, .. }, position, number) in sends.collect::<Vec<_>>().into_iter().rev() {
            let is_saved = number <= self.timelines[to.index()].base.received.get(*from);
            if is_saved || received.is_some_and(|at| at < floors[to.index()]) {
                floors[from.index()] = floors[from.index()].max(position + 1);
            }
        }
        floors
    }

    /// For each role, its number of messages to each peer at the line.
    pub fn sent_at(&self, line: &[u64]) -> Vec<Counts> {
        let mut counts: Vec<Counts> = self.timelines.iter().map(|timeline| timeline.base.sent.clone()).collect();
        for it in self.exchanges.iter().filter(|it| it.sent.is_some_and(|sent| sent < line[it.from.index()])) {
            counts[it.from.index()].add(it.to);
        }
        counts
    }
}

impl<'a, F: Fn(RoleId, RoleId, u64) -> Option<&'a str>> Walk<'a, '_, F> {
    /// Advances over the role's next event. Returns `None` at the end of its journal, or if a sender has to advance first.
    fn pass(&mut self, role: RoleId, walker: &mut Walker) -> Option<()> {
        let (timeline, machine) = (&self.timelines[role.index()], &self.network.roles[role.index()]);
        let position = timeline.base.position + walker.passed as u64;
        // The checkpoint of a role that is down counts the messages of its events too.
        match timeline.events.get(walker.passed).filter(|_| !timeline.base.down)? {
            Event::Sent { to, edge, .. } => {
                let transition = walker.cursor.transitions_with(machine, *to).nth(usize::from(*edge))?;
                self.send((role, position), walker, transition);
            }
            Event::Received { from, .. } => self.receive((role, position), walker, *from)?,
            Event::Signal(signal) if timeline.is_external => {
                for transition in walker.cursor.answers_with(machine, &signal.label) {
                    self.send((role, position), walker, transition);
                }
            }
            Event::Taken(taken) => {
                for action in &walker.cursor.fallbacks(machine).get(usize::from(taken.branch))?.sends {
                    if let Some(transition) = walker.cursor.find(machine, Direction::Send, action.peer, &action.label) {
                        self.send((role, position), walker, transition);
                    }
                }
            }
            _ => {}
        }
        Some(())
    }

    fn send(&mut self, (from, position): (RoleId, u64), walker: &mut Walker, transition: Transition<'a>) {
        let Action { peer: to, label, .. } = &transition.edge.action;
        walker.cursor.take(&self.network.roles[from.index()], transition);
        self.in_transit.insert((from, *to, walker.sent.add(*to)), self.exchanges.len());
        self.exchanges.push(Exchange { from, to: *to, label, sent: Some(position), received: None });
    }

    fn receive(&mut self, (to, position): (RoleId, u64), walker: &mut Walker, from: RoleId) -> Option<()> {
        let (machine, sender) = (&self.network.roles[to.index()], &self.timelines.get(from.index())?.base);
        let index = walker.received.get(from) + 1;
        let at = if index <= sender.sent.get(to) {
            let label = (self.earlier)(from, to, index)?;
            self.exchanges.push(Exchange { from, to, label, sent: None, received: None });
            Some(self.exchanges.len() - 1)
        } else {
            self.in_transit.remove(&(from, to, index))
        };
        let label = at.map(|at| self.exchanges[at].label).or(sender.down.then_some(CRASH))?;
        let transition = walker.cursor.find(machine, Direction::Receive, from, label)?;
        for discarded in walker.cursor.take(machine, transition) {
            walker.received.add(discarded);
        }
        if let Some(at) = at {
            walker.received.add(from);
            self.exchanges[at].received = Some(position);
        }
        Some(())
    }
}
