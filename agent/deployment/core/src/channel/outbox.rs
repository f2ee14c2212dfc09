//! The sender's end of a channel: the messages that the receiver's agent has not acknowledged. Under retention
//! `durable` it keeps all since the stable line, because the receiver's disk may be lost.
//!
//! Invariants
//! * the queue holds messages `first..=sent`, and `first` is at most `acked + 1`: just that, unless they are kept;
//! * `next` lies in `acked + 1..=sent + 1`: messages before it are under way on the current route;
//! * an answer from before a restart of the sender changes nothing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_statemachine::backoff::Exponential;
use rekindle_statemachine::ids::Incarnation;
use serde_json::value::RawValue;

use super::fence::Fence;
use super::message::Message;

const INITIAL_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(50);

/// Which connection messages go over: 0 for a receiver on the same agent, else the number of a carrier's connection.
pub type Route = u64;

/// The route to a role of the same agent.
pub const LOCAL: Route = 0;

#[derive(Clone, Debug)]
pub(crate) struct Outbox {
    incarnation: Incarnation,
    /// Whether messages are kept that the receiver's supervisor holds.
    keep: bool,
    first: u64,
    sent: u64,
    acked: u64,
    queue: VecDeque<Sent>,
    /// Of messages that are not held.
    bytes: usize,
    /// Of all that are here.
    stored_bytes: usize,
    next: u64,
    in_flight_bytes: usize,
    /// The receiver's supervisor took nothing when it was last asked: one message alone asks again, so that the others do not take
    /// the way of those to roles that have room.
    refused: bool,
    route: Option<Route>,
    retry_at: Option<Instant>,
    pause: Exponential,
}

#[derive(Clone, Debug)]
struct Sent {
    /// Number of the change that puts it on disk; 0 if that was long ago, or never is.
    change: u64,
    message: Arc<Message>,
}

impl Outbox {
    /// For a process that continues after `sent` messages, all of them held.
    pub(crate) fn new(incarnation: Incarnation, keep: bool, sent: u64) -> Self {
        Outbox {
            incarnation,
            keep,
            first: sent + 1,
            sent,
            acked: sent,
            queue: VecDeque::new(),
            bytes: 0,
            stored_bytes: 0,
            next: sent + 1,
            in_flight_bytes: 0,
            refused: false,
            route: None,
            retry_at: None,
            pause: Exponential::new(INITIAL_BACKOFF, MAX_BACKOFF),
        }
    }

    /// Messages sent.
    pub(crate) fn sent(&self) -> u64 {
        self.sent
    }

    /// Messages that the receiver's supervisor holds.
    pub(crate) fn acked(&self) -> u64 {
        self.acked
    }

    /// Bytes of all messages that are here, held by the receiver's supervisor or not.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// Whether one more message may be sent.
    pub(crate) fn has_capacity(&self, limit: usize) -> bool {
        self.bytes < limit
    }

    /// Whether all that was sent is on disk, where changes up to `synced` are.
    pub(crate) fn is_synced(&self, synced: u64) -> bool {
        self.queue.back().is_none_or(|last| last.change <= synced)
    }

    /// When to try again, if the receiver's supervisor could not take something.
    pub(crate) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// The role sends a message, after border number `border`. It is on disk with change number `change`.
    pub(crate) fn push(&mut self, border: u64, label: String, payload: Box<RawValue>, change: u64) -> Arc<Message> {
        self.sent += 1;
        let message = Message { incarnation: self.incarnation, index: self.sent, border, label, payload };
        let message = Arc::new(message);
        self.bytes += message.size();
        self.stored_bytes += message.size();
        self.queue.push_back(Sent { change, message: Arc::clone(&message) });
        message
    }

    /// Takes over what is on disk, as far as it joins on to what is sent and `fence` has not undone it. Nobody knows any
    /// more what of it is held.
    pub(crate) fn refill(&mut self, mut stored: BTreeMap<u64, Arc<Message>>, fence: &Fence) {
        stored.retain(|index, message| !fence.undone(message.incarnation, *index));
        while let Some(message) = stored.remove(&(self.first - 1)) {
            self.first -= 1;
            self.queue.push_front(Sent { change: 0, message });
        }
        self.rewind(0);
    }

    /// The messages that are here, oldest first.
    pub(crate) fn messages(&self) -> impl Iterator<Item = &Arc<Message>> {
        self.queue.iter().map(|sent| &sent.message)
    }

    /// The receiver restarts where it has `held` messages, and may have lost what came after: all that is here goes again.
    pub(crate) fn rewind(&mut self, held: u64) {
        self.acked = self.acked.min(held).max(self.first - 1);
        self.measure();
        self.start_over();
    }

    /// Messages up to this index were received before the stable line: nobody needs them again.
    pub(crate) fn forget(&mut self, index: u64) {
        self.held(index, Incarnation(u64::MAX));
        while self.first <= index && self.drop_oldest() {}
    }

    /// Messages go over this route from now on; on a new one, everything unanswered goes again.
    pub(crate) fn use_route(&mut self, route: Route) {
        if self.route != Some(route) {
            self.route = Some(route);
            self.retry_at = None;
            self.pause.reset();
            self.start_over();
        }
    }

    /// The next message to put on its way, unless `window` bytes are under way unanswered, or a pause is on.
    pub(crate) fn peek(&self, window: usize) -> Option<&Arc<Message>> {
        if self.retry_at.is_some() || self.in_flight_bytes >= window || (self.refused && self.in_flight_bytes > 0) {
            return None;
        }
        Some(&self.upcoming()?.message)
    }

    /// The same for a message that leaves this agent: not before it is on disk, where changes up to `synced` are.
    pub(crate) fn peek_synced(&self, window: usize, synced: u64) -> Option<&Arc<Message>> {
        self.peek(window).filter(|_| self.upcoming().is_some_and(|next| next.change <= synced))
    }

    fn upcoming(&self) -> Option<&Sent> {
        self.queue.get(usize::try_from(self.next - self.first).ok()?)
    }

    /// The message that [`Outbox::peek`] gave is on its way.
    pub(crate) fn advance(&mut self) {
        if let Some(size) = self.peek(usize::MAX).map(|message| message.size()) {
            self.in_flight_bytes += size;
            self.next += 1;
        }
    }

    /// The receiver's supervisor, which knows the sender's `incarnation`, holds everything up to `held`.
    ///
    /// Gives whether that is news.
    pub(crate) fn held(&mut self, held: u64, incarnation: Incarnation) -> bool {
        if incarnation < self.incarnation || held <= self.acked {
            return false;
        }
        while self.acked < held.min(self.sent) {
            self.acked += 1;
            let place = usize::try_from(self.acked - self.first).unwrap_or(usize::MAX);
            let size = self.queue.get(place).map_or(0, |sent| sent.message.size());
            self.bytes -= size;
            if !self.keep {
                self.drop_oldest();
            }
            if self.next > self.acked {
                self.in_flight_bytes -= size;
            } else {
                self.next = self.acked + 1;
            }
        }
        self.pause.reset();
        self.refused = false;
        true
    }

    /// The receiver's supervisor lacks what comes after `held`, or could not take it: it goes again, at once after
    /// progress, else after a pause.
    pub(crate) fn again(&mut self, held: u64, incarnation: Incarnation, now: Instant) {
        if incarnation < self.incarnation {
            return;
        }
        let progress = self.held(held, incarnation);
        if !progress {
            self.refused = true;
            self.pause_until(now);
        }
        self.start_over();
    }

    /// Nothing can be taken now, by the receiver's supervisor or by the way to it.
    pub(crate) fn pause_until(&mut self, now: Instant) {
        if self.retry_at.is_none() && self.acked < self.sent {
            self.retry_at = Some(now + self.pause.advance());
        }
    }

    /// Whether an answer is from before the receiver's supervisor knew of this process of the sender.
    pub(crate) fn is_older(&self, incarnation: Incarnation) -> bool {
        incarnation < self.incarnation
    }

    /// The receiver's supervisor does not know the session or the sender's incarnation yet.
    pub(crate) fn unknown(&mut self, now: Instant) {
        self.pause_until(now);
        self.start_over();
    }

    /// Ends a pause that is over; gives whether one was.
    pub(crate) fn resume(&mut self, now: Instant) -> bool {
        let over = self.retry_at.is_some_and(|at| at <= now);
        if over {
            self.retry_at = None;
        }
        over
    }

    /// The role restarts as `incarnation` after `sent` messages: later ones are undone, earlier ones still go out.
    pub(crate) fn restart(&mut self, incarnation: Incarnation, sent: u64) {
        self.incarnation = incarnation;
        while self.sent > sent {
            self.sent -= 1;
            self.queue.pop_back();
        }
        self.sent = sent;
        self.acked = self.acked.min(sent);
        if self.queue.is_empty() {
            self.acked = sent;
            self.first = sent + 1;
        }
        self.measure();
        self.retry_at = None;
        self.pause.reset();
        self.start_over();
    }

    /// Whether there was one.
    fn drop_oldest(&mut self) -> bool {
        let Some(oldest) = self.queue.pop_front() else { return false };
        self.stored_bytes -= oldest.message.size();
        self.first += 1;
        true
    }

    fn start_over(&mut self) {
        self.next = self.acked + 1;
        self.in_flight_bytes = 0;
    }

    fn measure(&mut self) {
        let open = self.queue.iter().rev().take_while(|sent| sent.message.index > self.acked);
        self.bytes = open.map(|sent| sent.message.size()).sum();
        self.stored_bytes = self.queue.iter().map(|sent| sent.message.size()).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::fence::Fence;
    use crate::channel::inbox::{Arrival, Inbox};
    use proptest::prelude::*;

    const ONE: Incarnation = Incarnation(1);
    const TWO: Incarnation = Incarnation(2);

    fn outbox(messages: u64) -> Outbox {
        let mut outbox = Outbox::new(ONE, false, 0);
        outbox.use_route(1);
        for _ in 0..messages {
            outbox.push(0, "m".to_owned(), RawValue::NULL.to_owned(), 0);
        }
        outbox
    }

    fn send_all(outbox: &mut Outbox) -> Vec<u64> {
        let mut sent = Vec::new();
        while let Some(message) = outbox.peek(usize::MAX) {
            sent.push(message.index);
            outbox.advance();
        }
        sent
    }

    #[test]
    fn what_is_not_held_goes_again_on_a_new_route() {
        let mut outbox = outbox(4);
        assert_eq!(send_all(&mut outbox), [1, 2, 3, 4]);
        assert!(outbox.held(2, ONE));
        assert!(!outbox.held(1, ONE), "answers may come late");
        outbox.use_route(1);
        assert!(send_all(&mut outbox).is_empty());
        outbox.use_route(2);
        assert_eq!(send_all(&mut outbox), [3, 4]);
    }

    #[test]
    fn the_window_bounds_what_is_under_way() {
        let mut outbox = outbox(3);
        let window = outbox.peek(usize::MAX).expect("a message").size() + 1;
        let mut count = 0;
        while outbox.peek(window).is_some() {
            outbox.advance();
            count += 1;
        }
        assert_eq!(count, 2);
        outbox.held(1, ONE);
        assert!(outbox.peek(window).is_some());
    }

    #[test]
    fn refusals_pause_longer_and_longer_and_progress_ends_them() {
        let start = Instant::now();
        let mut outbox = outbox(2);
        send_all(&mut outbox);
        outbox.again(0, ONE, start);
        let first = outbox.retry_at().expect("a pause");
        assert!(outbox.peek(usize::MAX).is_none());
        assert!(outbox.resume(first));
        assert_eq!(send_all(&mut outbox), [1], "one asks whether there is room by now");
        outbox.again(0, ONE, first);
        let second = outbox.retry_at().expect("a pause");
        assert!(second - first > first - start);
        outbox.resume(second);
        send_all(&mut outbox);
        outbox.again(1, ONE, second);
        assert_eq!(send_all(&mut outbox), [2], "after progress there is no pause");
    }

    #[test]
    fn a_restart_undoes_later_messages_and_old_answers_say_nothing_of_new_ones() {
        let mut outbox = outbox(5);
        send_all(&mut outbox);
        outbox.held(2, ONE);
        outbox.restart(TWO, 3);
        assert_eq!(send_all(&mut outbox), [3]);
        outbox.push(0, "m".to_owned(), RawValue::NULL.to_owned(), 0);
        assert!(!outbox.held(5, ONE), "the old incarnation's message 4 was held, not this one");
        assert_eq!((outbox.acked(), outbox.sent()), (2, 4));
        assert!(outbox.held(4, TWO));
        outbox.restart(Incarnation(3), 1);
        assert_eq!((outbox.acked(), outbox.sent()), (1, 1));
    }

    #[test]
    fn what_is_kept_goes_again_to_a_receiver_that_has_lost_it() {
        let mut outbox = Outbox::new(ONE, true, 0);
        outbox.use_route(1);
        for change in 1..=5 {
            outbox.push(0, "m".to_owned(), RawValue::NULL.to_owned(), change);
        }
        assert!(outbox.peek_synced(usize::MAX, 0).is_none(), "nothing leaves before it is on disk");
        assert_eq!(outbox.peek_synced(usize::MAX, 1).map(|message| message.index), Some(1));
        assert_eq!(send_all(&mut outbox), [1, 2, 3, 4, 5]);
        outbox.held(5, ONE);
        outbox.forget(2);
        outbox.rewind(3);
        assert_eq!((outbox.acked(), send_all(&mut outbox)), (3, vec![4, 5]));
        outbox.rewind(0);
        assert_eq!((outbox.acked(), send_all(&mut outbox)), (2, vec![3, 4, 5]));
        outbox.held(5, ONE);
        assert!(outbox.has_capacity(1), "what is held takes no room");
        let kept: usize = outbox.messages().map(|message| message.size()).sum();
        assert!(kept > 0 && outbox.stored_bytes() == kept, "but it takes memory");

        // Another process takes it over from disk, back at 4.
        let stored = outbox.messages().map(|message| (message.index, Arc::clone(message))).collect();
        let mut next = Outbox::new(TWO, true, 4);
        next.refill(stored, &Fence::new(TWO, vec![(TWO, 4)]));
        next.use_route(1);
        assert_eq!(send_all(&mut next), [3, 4]);
    }

    /// One step of a channel between two supervisors whose connection breaks at will.
    #[derive(Clone, Debug)]
    enum Step {
        Send,
        Transmit,
        /// The oldest message under way arrives; its answer is under way.
        Arrive,
        /// The oldest answer arrives.
        Answer,
        /// The connection breaks: what is under way is lost, or arrives late and mixed into the next.
        Cut {
            late: bool,
        },
        Receive,
        Wait,
        Restart(f64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            6 => Just(Step::Send),
            8 => Just(Step::Transmit),
            8 => Just(Step::Arrive),
            8 => Just(Step::Answer),
            2 => any::<bool>().prop_map(|late| Step::Cut { late }),
            5 => Just(Step::Receive),
            3 => Just(Step::Wait),
            1 => (0.0..=1.0f64).prop_map(Step::Restart),
        ]
    }

    struct Pair {
        outbox: Outbox,
        inbox: Inbox,
        incarnation: u64,
        floors: Vec<(Incarnation, u64)>,
        route: Route,
        going: VecDeque<Arc<Message>>,
        answers: VecDeque<(u64, Incarnation, bool)>,
        now: Instant,
        /// What the sender's standing history says was sent: one token per message.
        standing: Vec<String>,
        token: u64,
        limit: usize,
    }

    impl Pair {
        fn new(limit: usize, keep: bool) -> Self {
            let mut outbox = Outbox::new(ONE, keep, 0);
            outbox.use_route(1);
            Pair {
                outbox,
                inbox: Inbox::new(Fence::new(ONE, vec![]), true, 0),
                incarnation: 1,
                floors: vec![],
                route: 1,
                going: VecDeque::new(),
                answers: VecDeque::new(),
                now: Instant::now(),
                standing: vec![],
                token: 0,
                limit,
            }
        }

        fn run(&mut self, step: &Step) {
            match step {
                Step::Send => {
                    self.token += 1;
                    let token = self.token.to_string();
                    self.standing.push(token.clone());
                    self.outbox.push(0, token, RawValue::NULL.to_owned(), 0);
                }
                Step::Transmit => {
                    if let Some(message) = self.outbox.peek(400) {
                        self.going.push_back(Arc::clone(message));
                        self.outbox.advance();
                    }
                }
                Step::Arrive => {
                    if let Some(message) = self.going.pop_front() {
                        let arrival = self.inbox.accept(message, 0, self.limit);
                        let again = matches!(arrival, Arrival::Gap | Arrival::Full | Arrival::Early);
                        self.answers.push_back((self.inbox.held(), self.inbox.sender(), again));
                    }
                }
                Step::Answer => match self.answers.pop_front() {
                    Some((held, incarnation, true)) => self.outbox.again(held, incarnation, self.now),
                    Some((held, incarnation, false)) => {
                        self.outbox.held(held, incarnation);
                    }
                    None => {}
                },
                Step::Cut { late } => {
                    if !late {
                        self.going.clear();
                        self.answers.clear();
                    }
                    self.route += 1;
                    self.outbox.use_route(self.route);
                }
                Step::Receive => {
                    self.inbox.take();
                }
                Step::Wait => {
                    self.now += MAX_BACKOFF;
                    self.outbox.resume(self.now);
                }
                Step::Restart(share) => self.restart(*share),
            }
        }

        fn restart(&mut self, share: f64) {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
            let floor = ((self.outbox.sent() as f64 * share) as u64).max(self.inbox.received());
            self.incarnation += 1;
            self.floors.push((Incarnation(self.incarnation), floor));
            self.outbox.restart(Incarnation(self.incarnation), floor);
            self.inbox.learn(Incarnation(self.incarnation), self.floors.clone());
            self.standing.truncate(usize::try_from(floor).expect("small"));
        }
    }

    proptest! {
        #[test]
        fn every_standing_message_arrives_exactly_once_and_in_order(
            steps in prop::collection::vec(step(), 1..200),
            limit in prop_oneof![Just(150usize), Just(usize::MAX)],
            keep: bool,
        ) {
            let mut pair = Pair::new(limit, keep);
            for step in &steps {
                pair.run(step);
                prop_assert!(pair.outbox.acked() <= pair.inbox.held(), "an answer promised what is not held");
            }
            // The connection holds from now on.
            let quiet = [Step::Wait, Step::Transmit, Step::Arrive, Step::Answer, Step::Receive];
            for step in quiet.iter().cycle().take(quiet.len() * (2 * steps.len() + 20)) {
                pair.run(step);
            }
            let arrived: Vec<String> =
                (1..=pair.inbox.held()).filter_map(|index| pair.inbox.kept(index)).map(|message| message.label.clone()).collect();
            prop_assert_eq!(&arrived, &pair.standing);
            prop_assert_eq!(pair.outbox.acked(), pair.outbox.sent());
        }
    }
}
