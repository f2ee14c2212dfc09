//! A simulated TCP network: connections deliver bytes in order.
//!
//! Data sent across a partition arrives when it heals, and connection attempts wait until then. A machine without power
//! does not respond; one whose program has exited refuses connections.
//!
//! Invariant: no task is woken and no connection is dropped while the state is locked, because both re-enter this
//! module.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::BoxFuture;
use rekindle_net::transport::{ByteStream, Network};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::machine::Time;
use super::setting::{Span, within};
use crate::schedule::SeededRng;

/// Bytes that may be in flight or unread before a sender has to wait.
const WINDOW_BYTES: usize = 256 << 10;
/// The interval between connection attempts to a peer that does not respond.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Data delayed by a partition is retransmitted within this time after it heals.
const RETRANSMIT_DELAY_RANGE: Span = (Duration::ZERO, Duration::from_millis(200));

/// Incoming connections of a machine.
pub(super) type Listener = UnboundedReceiver<io::Result<Pipe>>;

/// Clones share the same network.
#[derive(Clone)]
pub(super) struct Net {
    time: Time,
    state: Arc<Mutex<State>>,
}

struct State {
    dice: SeededRng,
    way: Span,
    slow: Duration,
    machines: Vec<Machine>,
    /// Pairs of (receiver, sender) between which packets are blocked.
    cut: BTreeSet<(usize, usize)>,
    wires: BTreeMap<u64, Wire>,
    dials: BTreeMap<u64, Dial>,
    events: BinaryHeap<Reverse<(Duration, u64, Event)>>,
    given: u64,
}

#[derive(Default)]
struct Machine {
    door: Option<UnboundedSender<io::Result<Pipe>>>,
    /// The machine neither sends nor receives.
    dark: bool,
    /// It has network events to process.
    ready: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// Data arrives at one end of a connection.
    Arrival(u64, usize),
    /// A connection attempt reaches its target. `Answer` delivers the result.
    Dial(u64),
    Answer(u64),
}

/// A connection. End 0 is the initiator.
struct Wire {
    machines: [usize; 2],
    /// The data flowing to each end.
    to: [Flow; 2],
    /// Which ends have been dropped.
    gone: [bool; 2],
    broken: bool,
}

#[derive(Default)]
struct Flow {
    under_way: VecDeque<(Duration, Segment)>,
    here: VecDeque<Bytes>,
    /// Arrival time of the last packet, used to keep packets in order.
    last: Duration,
    /// The number of unread bytes.
    unread: usize,
    ended: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Segment {
    Bytes(Bytes),
    End,
}

struct Dial {
    from: usize,
    to: usize,
    /// The connection (`None` if refused), and whether that result has reached the initiator.
    answer: Option<(Option<u64>, bool)>,
    waker: Option<Waker>,
}

/// Work deferred until the state is unlocked.
enum Work {
    Nothing,
    Wake(Vec<Waker>),
    Open(UnboundedSender<io::Result<Pipe>>, u64),
}

/// A machine's address.
pub(super) fn endpoint(machine: usize) -> String {
    format!("n{}:1", machine + 1)
}

impl State {
    fn schedule(&mut self, at: Duration, event: Event) {
        self.given += 1;
        self.events.push(Reverse((at, self.given, event)));
    }

    fn delay(&mut self) -> Duration {
        within(&mut self.dice, self.way) + self.slow
    }

    fn send(&mut self, now: Duration, id: u64, end: usize, parcel: Segment) {
        let at = now + self.delay();
        let Some(wire) = self.wires.get_mut(&id) else { return };
        if self.machines[wire.machines[1 - end]].dark {
            return;
        }
        let flow = &mut wire.to[end];
        flow.last = flow.last.max(at);
        let at = flow.last;
        flow.under_way.push_back((at, parcel));
        self.schedule(at, Event::Arrival(id, end));
    }

    fn arrive(&mut self, now: Duration, id: u64, end: usize) -> Work {
        let Some(wire) = self.wires.get_mut(&id) else { return Work::Nothing };
        let (at, from) = (wire.machines[end], wire.machines[1 - end]);
        if self.cut.contains(&(at, from)) || self.machines[at].dark {
            return Work::Nothing;
        }
        if wire.gone[end] {
            return if self.cut.contains(&(from, at)) { Work::Nothing } else { Work::Wake(self.tear(id)) };
        }
        let flow = &mut wire.to[end];
        while flow.under_way.front().is_some_and(|(at, _)| *at <= now) {
            match flow.under_way.pop_front() {
                Some((_, Segment::Bytes(bytes))) => flow.here.push_back(bytes),
                Some((_, Segment::End)) | None => flow.ended = true,
            }
        }
        self.machines[at].ready = true;
        Work::Wake(flow.reader.take().into_iter().collect())
    }

    /// Breaks a connection. Returns the tasks to wake.
    fn tear(&mut self, id: u64) -> Vec<Waker> {
        let Some(wire) = self.wires.get_mut(&id) else { return Vec::new() };
        wire.broken = true;
        for machine in wire.machines {
            self.machines[machine].ready = true;
        }
        wire.to.iter_mut().flat_map(|flow| [flow.reader.take(), flow.writer.take()]).flatten().collect()
    }

    fn dial(&mut self, now: Duration, id: u64) -> Work {
        let Some(Dial { from, to, .. }) = self.dials.get(&id) else { return Work::Nothing };
        let (from, to) = (*from, *to);
        if self.cut.contains(&(to, from)) || self.cut.contains(&(from, to)) || self.machines[to].dark {
            self.schedule(now + CONNECT_RETRY_INTERVAL, Event::Dial(id));
            return Work::Nothing;
        }
        let door = self.machines[to].door.clone();
        let wire = door.as_ref().map(|_| {
            self.given += 1;
            let wire = Wire { machines: [from, to], to: Default::default(), gone: [false; 2], broken: false };
            self.wires.insert(self.given, wire);
            self.given
        });
        if let Some(dial) = self.dials.get_mut(&id) {
            dial.answer = Some((wire, false));
        }
        let at = now + self.delay();
        self.schedule(at, Event::Answer(id));
        self.machines[to].ready = true;
        door.zip(wire).map_or(Work::Nothing, |(door, wire)| Work::Open(door, wire))
    }

    fn answer(&mut self, id: u64) -> Work {
        let Some(dial) = self.dials.get_mut(&id) else { return Work::Nothing };
        if let Some((_, heard)) = &mut dial.answer {
            *heard = true;
        }
        self.machines[dial.from].ready = true;
        Work::Wake(dial.waker.take().into_iter().collect())
    }
}

impl Net {
    pub(super) fn new(time: Time, dice: SeededRng, machines: usize, way: Span) -> Self {
        let state = State {
            dice,
            way,
            slow: Duration::ZERO,
            machines: (0..machines).map(|_| Machine::default()).collect(),
            cut: BTreeSet::new(),
            wires: BTreeMap::new(),
            dials: BTreeMap::new(),
            events: BinaryHeap::new(),
            given: 0,
        };
        Net { time, state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A machine's network interface.
    pub(super) fn card(&self, machine: usize) -> Arc<dyn Network> {
        Arc::new(NetworkInterface { net: self.clone(), machine })
    }

    /// Starts listening on a machine.
    pub(super) fn listen(&self, machine: usize) -> Listener {
        let (door, connections) = unbounded();
        let mut state = self.state();
        let known = &mut state.machines[machine];
        known.dark = false;
        let old = known.door.replace(door);
        drop(state);
        drop(old);
        connections
    }

    /// Called when a machine's program has exited.
    pub(super) fn hang_up(&self, machine: usize) {
        let mut state = self.state();
        let known = &mut state.machines[machine];
        known.dark = false;
        let old = known.door.take();
        drop(state);
        drop(old);
    }

    /// Silences a machine until its program [listens](Net::listen) again or [has exited](Net::hang_up).
    pub(super) fn darken(&self, machine: usize) {
        self.state().machines[machine].dark = true;
    }

    /// Blocks links, given as pairs of (receiver, sender).
    pub(super) fn cut(&self, pairs: &[(usize, usize)]) {
        self.state().cut.extend(pairs);
    }

    /// Unblocks links.
    pub(super) fn mend(&self, pairs: &[(usize, usize)]) {
        let now = self.time.now();
        let mut state = self.state();
        let mended: BTreeSet<(usize, usize)> = pairs.iter().copied().filter(|pair| state.cut.remove(pair)).collect();
        let waits = |wire: &Wire, end: usize| {
            mended.contains(&(wire.machines[end], wire.machines[1 - end])) && !wire.to[end].under_way.is_empty()
        };
        let wires = state.wires.iter().flat_map(|(id, wire)| [0, 1].map(|end| (*id, end, waits(wire, end))));
        let waiting: Vec<(u64, usize)> = wires.filter(|(.., waits)| *waits).map(|(id, end, _)| (id, end)).collect();
        for (id, end) in waiting {
            let again = now + within(&mut state.dice, RETRANSMIT_DELAY_RANGE);
            state.schedule(again, Event::Arrival(id, end));
        }
    }

    /// Whether this link is blocked.
    pub(super) fn is_cut(&self, pair: (usize, usize)) -> bool {
        self.state().cut.contains(&pair)
    }

    /// Sets the extra latency of all links.
    pub(super) fn slow(&self, by: Duration) {
        self.state().slow = by;
    }

    /// Breaks all of a machine's connections and returns their number.
    pub(super) fn tear(&self, machine: usize) -> usize {
        let mut state = self.state();
        let whole = state.wires.iter().filter(|(_, wire)| wire.machines.contains(&machine) && !wire.broken);
        let torn: Vec<u64> = whole.map(|(id, _)| *id).collect();
        let wakers: Vec<Waker> = torn.iter().flat_map(|id| state.tear(*id)).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        torn.len()
    }

    /// The time of the next event.
    pub(super) fn next(&self) -> Option<Duration> {
        self.state().events.peek().map(|Reverse((at, ..))| *at)
    }

    /// Processes all events that are due.
    pub(super) fn catch_up(&self) {
        let now = self.time.now();
        loop {
            let work = {
                let mut state = self.state();
                let due = state.events.peek().is_some_and(|Reverse((at, ..))| *at <= now);
                let Some(Reverse((_, _, event))) = (if due { state.events.pop() } else { None }) else { return };
                match event {
                    Event::Arrival(id, end) => state.arrive(now, id, end),
                    Event::Dial(id) => state.dial(now, id),
                    Event::Answer(id) => state.answer(id),
                }
            };
            match work {
                Work::Nothing => {}
                Work::Wake(wakers) => wakers.into_iter().for_each(Waker::wake),
                // If the listener is gone, the pipe is dropped, which breaks the connection.
                Work::Open(door, wire) => drop(door.unbounded_send(Ok(Pipe { net: self.clone(), wire, end: 1 }))),
            }
        }
    }

    /// Whether a machine has had network events since the last call.
    pub(super) fn has_come(&self, machine: usize) -> bool {
        std::mem::take(&mut self.state().machines[machine].ready)
    }
}

/// Connects a machine to the network.
struct NetworkInterface {
    net: Net,
    machine: usize,
}

impl Network for NetworkInterface {
    fn connect(&self, to: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (net, from, now) = (self.net.clone(), self.machine, self.net.time.now());
        let mut state = net.state();
        let Some(to) = (0..state.machines.len()).find(|machine| endpoint(*machine) == to) else {
            return Box::pin(std::future::ready(Err(io::ErrorKind::AddrNotAvailable.into())));
        };
        state.given += 1;
        let id = state.given;
        state.dials.insert(id, Dial { from, to, answer: None, waker: None });
        let at = now + state.delay();
        state.schedule(at, Event::Dial(id));
        drop(state);
        Box::pin(Dialling { net, id })
    }
}

struct Dialling {
    net: Net,
    id: u64,
}

impl Future for Dialling {
    type Output = io::Result<Box<dyn ByteStream>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.net.state();
        let Some(dial) = state.dials.get_mut(&self.id) else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        let Some((wire, true)) = dial.answer else {
            let old = dial.waker.replace(context.waker().clone());
            drop(state);
            drop(old);
            return Poll::Pending;
        };
        state.dials.remove(&self.id);
        drop(state);
        Poll::Ready(match wire {
            Some(wire) => Ok(Box::new(Pipe { net: self.net.clone(), wire, end: 0 })),
            None => Err(io::ErrorKind::ConnectionRefused.into()),
        })
    }
}

impl Drop for Dialling {
    /// Closes the connection if the attempt is cancelled after the peer has accepted it.
    fn drop(&mut self) {
        let given_up = self.net.state().dials.remove(&self.id);
        if let Some((Some(wire), _)) = given_up.as_ref().and_then(|dial| dial.answer) {
            drop(Pipe { net: self.net.clone(), wire, end: 0 });
        }
    }
}

/// One end of a connection.
pub(super) struct Pipe {
    net: Net,
    wire: u64,
    end: usize,
}

impl Connected for Pipe {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Pipe {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.net.state();
        let State { wires, machines, .. } = &mut *state;
        let Some(wire) = wires.get_mut(&self.wire).filter(|wire| !wire.broken) else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        let flow = &mut wire.to[self.end];
        let before = buffer.remaining();
        while let Some(bytes) = flow.here.front_mut().filter(|_| buffer.remaining() > 0) {
            let length = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..length]);
            bytes.advance(length);
            if bytes.is_empty() {
                flow.here.pop_front();
            }
        }
        let read = before - buffer.remaining();
        flow.unread -= read;
        if read > 0 {
            let writer = flow.writer.take();
            machines[wire.machines[1 - self.end]].ready |= writer.is_some();
            drop(state);
            writer.into_iter().for_each(Waker::wake);
            return Poll::Ready(Ok(()));
        }
        if flow.ended || before == 0 {
            return Poll::Ready(Ok(()));
        }
        let old = flow.reader.replace(context.waker().clone());
        drop(state);
        drop(old);
        Poll::Pending
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let now = self.net.time.now();
        let mut state = self.net.state();
        let Some(wire) = state.wires.get_mut(&self.wire).filter(|wire| !wire.broken) else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let flow = &mut wire.to[1 - self.end];
        let length = bytes.len().min(WINDOW_BYTES.saturating_sub(flow.unread));
        if length == 0 && !bytes.is_empty() {
            let old = flow.writer.replace(context.waker().clone());
            drop(state);
            drop(old);
            return Poll::Pending;
        }
        flow.unread += length;
        state.send(now, self.wire, 1 - self.end, Segment::Bytes(Bytes::copy_from_slice(&bytes[..length])));
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let now = self.net.time.now();
        self.net.state().send(now, self.wire, 1 - self.end, Segment::End);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let now = self.net.time.now();
        let mut state = self.net.state();
        state.send(now, self.wire, 1 - self.end, Segment::End);
        let Some(wire) = state.wires.get_mut(&self.wire) else { return };
        wire.gone[self.end] = true;
        let flow = std::mem::take(&mut wire.to[self.end]);
        let wire = if wire.gone == [true; 2] { state.wires.remove(&self.wire) } else { None };
        drop(state);
        drop((flow, wire));
    }
}
