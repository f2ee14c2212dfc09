//! One role's journal, and the role's position in it. A restarted role goes back to its checkpoint and replays the
//! recorded events; after the last one, its new events are appended.
//!
//! Invariants
//! * the position is between the base checkpoint and the end, and only a live instance or a step's outcome moves the end;
//! * neither a cut nor a checkpoint goes back behind the base, which is stable.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::{Checkpoint, Event, Journal, Progress, StepOutcome, StopPoint, Verdict};
use rekindle_model::limits;
use rekindle_model::revision::Policy;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::{Direction, Edge, RoleId, StateId};
use rekindle_protocol::network::{Cursor, Network, Participant, Transition};

/// A role keeps at most this many tentative checkpoints, and more than two only while they fit in this many bytes.
const MAX_TENTATIVE: usize = 8;
const MAX_TENTATIVE_BYTES: usize = 256 << 20;
/// Maximum number of alternatives that an error message lists.
const MAX_LISTED_ALTERNATIVES: usize = 6;

#[derive(Debug)]
pub(crate) struct Track {
    pub(crate) role: RoleId,
    pub(crate) policy: Policy,
    /// Whether the failure of some role can roll this role back.
    pub(crate) is_exposed: bool,
    base: Progress,
    /// The state that was saved at `base`.
    saved: Option<Payload>,
    /// The size of that state, if it was saved on this agent.
    pub(crate) saved_bytes: usize,
    /// A later checkpoint that is not in the log. The channels still hold what the role sent before it.
    local: Option<Box<Checkpoint>>,
    /// Later checkpoints that wait for the stable line, oldest first.
    tentative: Vec<Checkpoint>,
    /// The stable return of a role that may run differently. Its later instances start there, and only run compensations.
    returned: Option<Box<Checkpoint>>,
    /// The return of a role that may diverge. It becomes tentative once other roles cannot do without their checkpoints.
    pub(crate) spare_return: Option<Box<Checkpoint>>,
    /// The number of tentative checkpoints that the role has taken on this agent.
    saves: u64,
    events: Vec<Event>,
    event_bytes: usize,
    pub(crate) progress: Progress,
    /// The first position of each hidden round, and that of the [`Event::Taken`] which ends it.
    hidden: BTreeMap<u64, u64>,
    /// The loop heads to which the runtime's branches return, each with the position at which the role last left it.
    heads: Vec<(StateId, Option<u64>)>,
    ended: bool,
    /// Whether the base checkpoint has the same progress as the previous one, so that its progress does not identify it.
    is_repeated: bool,
}

impl Track {
    pub(crate) fn new(role: RoleId, machine: &Participant, journal: Journal, started: EntryTime) -> Self {
        let (base, saved) = match journal.checkpoint {
            Some(checkpoint) => (checkpoint.progress, Some(checkpoint.state)),
            None => (Progress::start(Cursor::at(machine.initial), started), None),
        };
        let targets = machine.nodes.iter().flat_map(|node| &node.fallbacks).map(|fallback| fallback.to);
        let heads = targets.filter(|to| !machine.node(*to).is_final()).map(|head| (head, None)).collect();
        let hidden = (base.position..).zip(&journal.events).filter_map(|(at, event)| hidden_round(event, at)).collect();
        let (event_bytes, events) = (journal.events.iter().map(logged_bytes).sum(), journal.events);
        let mut track = Track {
            role,
            progress: base.clone(),
            base,
            saved,
            saved_bytes: 0,
            local: None,
            tentative: Vec::new(),
            saves: 0,
            returned: None,
            spare_return: None,
            policy: Policy::default(),
            is_exposed: false,
            events,
            event_bytes,
            hidden,
            heads,
            ended: false,
            is_repeated: false,
        };
        track.rewind();
        track
    }

    pub(crate) fn machine<'a>(&self, network: &'a Network) -> &'a Participant {
        &network.roles[self.role.index()]
    }

    pub(crate) fn rewind(&mut self) {
        self.spare_return = None;
        (self.progress, self.ended) = (self.resume_point().clone(), false);
        self.heads.iter_mut().for_each(|(_, left)| *left = None);
        // A role that is down replays only its cleanup.
        if self.progress.down {
            self.skip_to_cancellation();
        }
    }

    /// The outcomes that describe a compensation, and that no replay reaches: those of hidden rounds, or of a role that is down.
    pub(crate) fn orphaned_outcomes(&self) -> impl Iterator<Item = &StepOutcome> {
        let is_hidden = |at: u64| self.hidden.range(..=at).rev().any(|(_, end)| at < *end);
        (self.base.position..).zip(&self.events).filter_map(move |(at, event)| match event {
            Event::Step(outcome) if outcome.value.describes_undo() && (self.progress.down || is_hidden(at)) => {
                Some(&**outcome)
            }
            _ => None,
        })
    }

    /// Whether a failure or a deadline can hide steps of the role from all its later instances.
    pub(crate) fn may_lose_steps(&self, machine: &Participant) -> bool {
        self.is_exposed || self.policy != Policy::Replay || machine.may_crash || !self.heads.is_empty()
    }

    /// Whether an instance has compensations to run even if it does not call the role's function.
    pub(crate) fn describes_undo(&self) -> bool {
        self.saved.as_ref().is_some_and(Payload::describes_undo) || self.orphaned_outcomes().next().is_some()
    }

    /// The checkpoint of a role that has gone down with compensations. It keeps the state and the events that describe them.
    pub(crate) fn final_checkpoint(&mut self) -> Checkpoint {
        (self.local, self.tentative) = (None, Vec::new());
        let progress = Progress { position: self.base.position, ..self.progress.clone() };
        Checkpoint { progress, state: self.saved.clone().filter(Payload::describes_undo).unwrap_or_default() }
    }

    fn resume_point(&self) -> &Progress {
        self.returned.as_ref().or(self.local.as_ref()).map_or(&self.base, |it| &it.progress)
    }

    pub(crate) fn returned(&self) -> Option<&Checkpoint> {
        self.returned.as_deref()
    }

    pub(crate) fn set_returned(&mut self, returned: Option<Box<Checkpoint>>) {
        if returned.is_some() {
            (self.local, self.tentative) = (None, Vec::new());
        }
        self.returned = returned;
    }

    /// Whether no failure makes the role's function run again.
    pub(crate) fn is_retired(&self) -> bool {
        self.base.down || self.returned.is_some()
    }

    /// Whether its checkpoint or any of its events describes a compensation.
    pub(crate) fn has_compensations(&self) -> bool {
        let outcomes = self.events.iter().filter_map(Event::outcome).map(|outcome| &outcome.value);
        self.saved.iter().chain(outcomes).any(Payload::describes_undo)
    }

    pub(crate) fn base(&self) -> &Progress {
        &self.base
    }

    /// The state with which the next instance starts.
    pub(crate) fn saved(&self) -> Option<&Payload> {
        self.local.as_ref().map(|it| &it.state).or(self.saved.as_ref()).filter(|state| state.size() > 0)
    }

    /// Keeps a local checkpoint: later instances on this agent start from the current position, with this state.
    pub(crate) fn keep_local(&mut self, state: Payload) {
        self.local = Some(Box::new(self.checkpoint(state)));
    }

    pub(crate) fn is_nondeterministic(&self) -> bool {
        self.policy == Policy::Checkpoint
    }

    pub(crate) fn has_checkpoint(&self) -> bool {
        self.local.is_some() || self.saved.is_some()
    }

    pub(crate) fn tentative(&self) -> &[Checkpoint] {
        &self.tentative
    }

    /// Keeps a checkpoint until the stable line has passed it. A checkpoint with `down` set represents the role's return.
    pub(crate) fn keep_tentative(&mut self, checkpoint: Checkpoint) {
        if !checkpoint.progress.down {
            self.tentative.pop_if(|last| last.progress.position == checkpoint.progress.position);
            self.local = Some(Box::new(checkpoint.clone()));
        }
        self.tentative.push(checkpoint);
        self.saves += 1;
        let bytes = |all: &[Checkpoint]| all.iter().map(|it| it.state.size()).sum::<usize>();
        while self.tentative.len() > MAX_TENTATIVE
            || (self.tentative.len() > 2 && bytes(&self.tentative) > MAX_TENTATIVE_BYTES)
        {
            // Keep the oldest, which is the first to become stable when a lagging peer catches up.
            self.tentative.remove(1);
        }
    }

    /// The positions that an instance reaches from the base or one of these checkpoints without repeating anything, ascending.
    pub(crate) fn recovery_points<'a>(&'a self, checkpoints: impl Iterator<Item = &'a Checkpoint>) -> Vec<u64> {
        let saved = [&self.base].into_iter().chain(checkpoints.chain(self.returned()).map(|it| &it.progress));
        let mut points: Vec<u64> = saved.flat_map(|progress| self.past_hidden_rounds(progress.position)).collect();
        points.sort_unstable();
        points
    }

    /// The last position that the next instance reaches without repeating anything.
    pub(crate) fn resume_position(&self) -> u64 {
        let saved = self.resume_point().position;
        self.past_hidden_rounds(saved).last().unwrap_or(saved)
    }

    /// A position, and the end of each hidden round that directly follows it.
    fn past_hidden_rounds(&self, position: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(position), |position| Some(self.hidden.get(position)? + 1))
    }

    /// Deletes the events and checkpoints past a position, and rewinds. Returns the events.
    pub(crate) fn cut(&mut self, position: u64) -> Vec<Event> {
        debug_assert!(position >= self.base.position, "a cut never passes the stable line");
        debug_assert!(position <= self.end(), "a cut is inside the journal");
        let kept = usize::try_from(position - self.base.position).unwrap_or(usize::MAX);
        let removed = self.events.split_off(kept.min(self.events.len()));
        self.event_bytes -= removed.iter().map(logged_bytes).sum::<usize>();
        self.hidden = (self.base.position..).zip(&self.events).filter_map(|(at, it)| hidden_round(it, at)).collect();
        self.forget_checkpoints_after(position);
        debug_assert!(self.has_exact_size(), "the size follows the events");
        self.rewind();
        removed
    }

    fn forget_checkpoints_after(&mut self, position: u64) {
        self.tentative.retain(|it| it.progress.position <= position && !it.progress.down);
        if self.local.take_if(|local| local.progress.position > position).is_some() {
            self.local = self.tentative.last().cloned().map(Box::new);
        }
    }

    pub(crate) fn events(&self) -> &[Event] {
        &self.events
    }

    /// The position after its last event.
    pub(crate) fn end(&self) -> u64 {
        self.base.position + self.events.len() as u64
    }

    /// A measure of the role's progress, which grows only with work that a restart would not undo.
    pub(crate) fn achievement(&self) -> u64 {
        if self.is_nondeterministic() { self.resume_position() + self.saves } else { self.last_progress_position() }
    }

    /// The number of recorded events that the instance has yet to repeat.
    pub(crate) fn remaining(&self) -> usize {
        self.events.len() - self.passed().len()
    }

    /// The number of answers that the instance has yet to get from the journal.
    pub(crate) fn recorded_answers(&self) -> usize {
        let is_answer = |event: &&Event| {
            matches!(
                event,
                Event::Received { .. } | Event::Step(_) | Event::Fired(_) | Event::Signal(_) | Event::Withdrawn(_)
            )
        };
        self.visible_from(self.progress.position).filter(is_answer).count()
    }

    /// The number of events since the checkpoint.
    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    fn has_exact_size(&self) -> bool {
        self.event_bytes == self.events.iter().map(logged_bytes).sum::<usize>()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.event_bytes
    }

    /// Whether the runtime has taken a branch that ended the role.
    pub(crate) fn was_ended(&self) -> bool {
        self.ended
    }

    pub(crate) fn set_ended(&mut self, ended: bool) {
        self.ended = ended;
    }

    /// The position after the last event that was progress. Failed attempts and the pauses between them are not.
    pub(super) fn last_progress_position(&self) -> u64 {
        let is_progress = |event: &Event| match event {
            Event::Step(outcome) => outcome.verdict == Verdict::Ok,
            event => !matches!(event, Event::Fired(_) | Event::Shown | Event::Withdrawn(_) | Event::Elapsed(_)),
        };
        self.base.position + self.events.iter().rposition(is_progress).map_or(0, |at| at as u64 + 1)
    }

    /// The position of the last answer, or else of the checkpoint from which the next instance starts.
    pub(crate) fn last_answer_position(&self) -> u64 {
        let start = self.resume_point().position;
        let is_action = |event: &Event| matches!(event, Event::Sent { .. } | Event::Output | Event::Shown);
        self.numbered_from(start).filter(|(_, event)| !is_action(event)).last().map_or(start, |(at, _)| at)
    }

    /// The event that the instance has to repeat next; `None` if it is live.
    pub(crate) fn recorded(&self) -> Option<&Event> {
        let position = self.progress.position;
        self.events.get(usize::try_from(self.hidden.get(&position).unwrap_or(&position) - self.base.position).ok()?)
    }

    /// The recorded events that an instance at this position sees. Hidden rounds are left out.
    fn visible_from(&self, position: u64) -> impl Iterator<Item = &Event> {
        self.numbered_from(position).map(|(_, event)| event)
    }

    /// The events that a replay from this position sees, with their positions.
    pub(crate) fn numbered_from(&self, mut position: u64) -> impl Iterator<Item = (u64, &Event)> {
        std::iter::from_fn(move || {
            while let Some(end) = self.hidden.get(&position) {
                position = end + 1;
            }
            position += 1;
            Some((position - 1, self.events.get(usize::try_from(position - 1 - self.base.position).ok()?)?))
        })
    }

    pub(crate) fn hidden_rounds(&self) -> usize {
        self.hidden.len()
    }

    fn ends_with_hidden_round(&self) -> bool {
        self.events.last().is_some_and(|event| hidden_round(event, 0).is_some())
    }

    /// Whether the journal ends with hidden rounds, and the instance gets no further answer before them.
    pub(crate) fn approaches_hidden_end(&self) -> bool {
        let is_action = |event: &Event| matches!(event, Event::Sent { .. } | Event::Output);
        self.ends_with_hidden_round() && self.visible_from(self.progress.position).all(is_action)
    }

    /// Whether the instance has repeated everything except hidden rounds, with which the journal ends.
    pub(crate) fn is_at_hidden_end(&self) -> bool {
        self.ends_with_hidden_round() && self.visible_from(self.progress.position).next().is_none()
    }

    /// Whether the role has only had hidden rounds since it saved, so that the saved state is its state after them.
    pub(crate) fn has_only_hidden_rounds(&self) -> bool {
        let saved_at = self.local.as_ref().map_or(&self.base, |it| &it.progress).position;
        self.ends_with_hidden_round()
            && self.visible_from(saved_at).next().is_none()
            && self.orphaned_outcomes().next().is_none()
    }

    /// The events that the role has passed since its checkpoint.
    fn passed(&self) -> &[Event] {
        let count = usize::try_from(self.progress.position - self.base.position).unwrap_or(usize::MAX);
        &self.events[..count.min(self.events.len())]
    }

    /// The event that the role has just passed.
    pub(crate) fn previous(&self) -> Option<&Event> {
        self.passed().last()
    }

    /// The events that the role has passed from this position on, with their positions.
    pub(crate) fn passed_since(&self, position: u64) -> impl DoubleEndedIterator<Item = (u64, &Event)> {
        let skipped = usize::try_from(position.saturating_sub(self.base.position)).unwrap_or(usize::MAX);
        self.passed().iter().enumerate().skip(skipped).map(|(at, event)| (self.base.position + at as u64, event))
    }

    /// The sender of the last message, if the role has done nothing in the protocol since.
    pub(crate) fn last_sender(&self) -> Option<RoleId> {
        let mut events = self.passed().iter().rev().take_while(|event| !matches!(event, Event::Taken(_)));
        events.find_map(|event| if let Event::Received { from, .. } = event { Some(*from) } else { None })
    }

    /// Where the current round of the loop at `head` began, unless the checkpoint is later.
    pub(crate) fn round_start(&self, head: StateId) -> Option<u64> {
        if self.progress.cursor.node() == Some(head) {
            // A checkpoint may follow an `Event::Shown`, and hiding that event would discard it.
            let saved = if self.is_nondeterministic() { self.resume_point().position } else { 0 };
            return Some(self.last_progress_position().max(saved));
        }
        let left = self.heads.iter().find(|(node, _)| *node == head)?.1.filter(|left| *left >= self.base.position)?;
        let before = usize::try_from(left - self.base.position).ok()?.checked_sub(1).and_then(|at| self.events.get(at));
        Some(left - u64::from(before == Some(&Event::Shown) && self.resume_point().position < left))
    }

    pub(crate) fn has_sent_since(&self, position: u64) -> bool {
        (self.base.position..)
            .zip(&self.events)
            .any(|(at, event)| at >= position && matches!(event, Event::Sent { .. } | Event::Taken(_)))
    }

    /// Whether the role may checkpoint here. Inside a round that the runtime may end, a checkpoint would leave no earlier state to resume
    /// from.
    pub(crate) fn may_checkpoint(&self, machine: &Participant) -> bool {
        let Some(node) = self.progress.cursor.node().filter(|_| !self.heads.is_empty()) else {
            return true;
        };
        (0..).map(StateId).zip(&machine.nodes).all(|(choice, at)| {
            at.fallbacks.iter().all(|it| machine.node(it.to).is_final() || !machine.reaches(node, choice, Some(it.to)))
        })
    }

    /// Selects the step outcomes that are followed only by other outcomes and timers, so that deleting them changes no message.
    pub(crate) fn retractable(&self, steps: impl Iterator<Item = u64>) -> Vec<u64> {
        let tail = self.events.iter().rev().take_while(|event| {
            matches!(event, Event::Step(_) | Event::Fired(_) | Event::Withdrawn(_) | Event::Elapsed(_))
        });
        let is_in_tail = |order: &u64| tail.clone().any(|event| event.is_outcome_of(&[*order]));
        steps.filter(|order| self.recorded().is_none() && is_in_tail(order)).collect()
    }

    /// Deletes outcomes that [`Track::retractable`] has returned.
    pub(crate) fn retract(&mut self, steps: &[u64]) {
        debug_assert!(steps.is_empty() || self.recorded().is_none(), "a replay retracts no outcome");
        for event in self.events.extract_if(.., |event| event.is_outcome_of(steps)) {
            self.event_bytes -= logged_bytes(&event);
            self.progress.position -= 1;
        }
    }

    /// Moves to the recorded cancellation, or else to the end. Returns the names of the successful steps in between.
    pub(crate) fn skip_to_cancellation(&mut self) -> Vec<String> {
        let rest = &self.events[self.passed().len()..];
        let skipped = &rest[..rest.iter().position(|event| *event == Event::Cancelled).unwrap_or(rest.len())];
        self.progress.position += skipped.len() as u64;
        let name = |event: &Event| match event {
            Event::Step(outcome) if outcome.verdict == Verdict::Ok => Some(outcome.attempt.name.clone()),
            _ => None,
        };
        skipped.iter().filter_map(name).collect()
    }

    /// Changes the point of the recorded stop. Returns whether it had another.
    pub(crate) fn correct_stop(&mut self, point: StopPoint) -> bool {
        let stop = self.events.iter_mut().rfind(|it| matches!(it, Event::Stopped(_)));
        stop.is_some_and(|event| std::mem::replace(event, Event::Stopped(point)) != Event::Stopped(point))
    }

    /// Moves past the recorded event, or past this new one.
    pub(crate) fn pass(&mut self, new: Option<Event>) {
        if let Some(event) = new {
            // An attempt that has outlived its instance can end before the next instance starts.
            debug_assert!(
                self.progress.position == self.end() || matches!(event, Event::Step(_)),
                "only a live instance appends an event"
            );
            self.event_bytes += logged_bytes(&event);
            if let Some((from, to)) = hidden_round(&event, self.progress.position) {
                self.hidden.insert(from, to);
                self.forget_checkpoints_after(from);
            }
            self.events.push(event);
        }
        self.progress.position += 1;
        debug_assert!(self.progress.position <= self.end(), "a replay passes only recorded events");
    }

    pub(crate) fn advance_clock(&mut self, to: EntryTime) -> u64 {
        self.progress.now = self.progress.now.max(to);
        self.progress.now.0
    }

    /// Makes a checkpoint the base, and drops the events before it.
    pub(crate) fn commit(&mut self, checkpoint: &Checkpoint) {
        debug_assert!(checkpoint.progress.position >= self.base.position, "the base never goes back");
        debug_assert!(checkpoint.progress.position <= self.end(), "a checkpoint follows only recorded events");
        let passed = usize::try_from(checkpoint.progress.position - self.base.position).unwrap_or(usize::MAX);
        self.event_bytes -= self.events.drain(..passed).map(|event| logged_bytes(&event)).sum::<usize>();
        self.hidden.retain(|from, _| *from >= checkpoint.progress.position);
        self.local.take_if(|local| local.progress.position <= checkpoint.progress.position);
        self.tentative.retain(|it| {
            it.progress.position > checkpoint.progress.position || (it.progress.down && !checkpoint.progress.down)
        });
        self.returned.take_if(|_| checkpoint.progress.down);
        self.is_repeated = self.saved.is_some() && checkpoint.progress == self.base;
        (self.base, self.saved) = (checkpoint.progress.clone(), Some(checkpoint.state.clone()));
    }

    /// Replaces a recorded outcome with this copy, whose value may be a blob reference.
    pub(crate) fn replace_outcome(&mut self, outcome: &StepOutcome) {
        let is_same = |event: &&mut Event| matches!(event, Event::Step(own) if own.order == outcome.order);
        if let Some(event) = self.events.iter_mut().rev().find(is_same) {
            self.event_bytes -= logged_bytes(event);
            *event = Event::Step(Box::new(outcome.clone()));
            self.event_bytes += logged_bytes(event);
        }
    }

    /// Replaces the saved state with that of this copy of the checkpoint, unless a later checkpoint has superseded it.
    pub(crate) fn replace_state(&mut self, checkpoint: &Checkpoint) {
        if checkpoint.progress == self.base && !self.is_repeated {
            self.saved = Some(checkpoint.state.clone());
        }
    }

    /// Advances the monitor; call it before [`Track::pass`]. Returns the peers whose next message a quorum discards.
    pub(crate) fn follow(&mut self, network: &Network, transition: Transition<'_>) -> Vec<RoleId> {
        let node = self.progress.cursor.node();
        for (_, left) in self.heads.iter_mut().filter(|(head, _)| Some(*head) == node) {
            *left = Some(self.progress.position);
        }
        self.progress.cursor.take(&network.roles[self.role.index()], transition)
    }

    /// What the protocol allows next, for an error message.
    pub(crate) fn expected(&self, network: &Network) -> String {
        let mut transitions = self.progress.cursor.transitions(self.machine(network));
        let mut listed: Vec<String> =
            transitions.by_ref().take(MAX_LISTED_ALTERNATIVES).map(|it| describe(network, it.edge)).collect();
        listed.extend(Some(transitions.count()).filter(|more| *more > 0).map(|more| format!("one of {more} more")));
        if listed.is_empty() { "return".to_owned() } else { listed.join(" or ") }
    }

    pub(crate) fn branches_taken(&self) -> u64 {
        self.base.taken + self.events.iter().filter(|event| matches!(event, Event::Taken(_))).count() as u64
    }

    /// The sends that clients can make now for an external role.
    pub(crate) fn answers<'a>(&self, network: &'a Network) -> impl Iterator<Item = Transition<'a>> {
        self.progress.cursor.answers(self.machine(network))
    }

    /// A checkpoint at the current position.
    pub(crate) fn checkpoint(&self, state: Payload) -> Checkpoint {
        Checkpoint { progress: self.progress.clone(), state }
    }
}

/// The size of an event in the log, where an oversized outcome is stored only as a reference.
fn logged_bytes(event: &Event) -> usize {
    match event {
        Event::Step(outcome) if outcome.value.data.len() > limits::VALUE_BYTES => event.bytes() - outcome.value.size(),
        _ => event.bytes(),
    }
}

fn hidden_round(event: &Event, position: u64) -> Option<(u64, u64)> {
    if let Event::Taken(taken) = event { Some((taken.hides_from?, position)) } else { None }
}

pub(crate) fn describe(network: &Network, edge: &Edge) -> String {
    let (label, peer) = (&edge.action.label, network.role_name(edge.action.peer));
    match edge.action.direction {
        Direction::Send => format!("send `{label}` to `{peer}`"),
        Direction::Receive => format!("receive `{label}` from `{peer}`"),
    }
}
