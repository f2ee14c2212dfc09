//! Answers an instance's `receive` requests: one message, one from each member of a family, or all that have arrived.

use std::collections::{BTreeSet, VecDeque};

use rekindle_model::journal::Event;
use rekindle_model::revision::unknown_role;
use rekindle_protocol::image::{Direction, Edge, RoleId, StateId};
use rekindle_protocol::network::{CRASH, Network, declared_name};
use rekindle_wire::frames::{Take, ToWorker};

use super::Channels;
use crate::journal::{Env, Outbox, Reporter, Track, Violation};

const MAX_BATCH_MESSAGES: usize = 256;

#[derive(Debug)]
pub(crate) struct Receive {
    request: u64,
    from: Source,
    take: Take,
    /// The members whose messages a gather has already received.
    gathered: BTreeSet<RoleId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Any,
    Role(RoleId),
    /// Indexes the network's families.
    Family(usize),
}

/// The family that `name` or `name[*]` stands for.
pub(crate) fn family_named(network: &Network, name: &str) -> Option<usize> {
    let name = name.strip_suffix("[*]").unwrap_or(name);
    network.families.iter().position(|family| family.name == name)
}

impl Receive {
    pub(crate) fn new(network: &Network, request: u64, from: Option<&str>, take: Take) -> Result<Self, Violation> {
        let source = |name| {
            let source =
                family_named(network, name).map(Source::Family).or_else(|| network.role(name).map(Source::Role));
            source.ok_or_else(|| Violation::Protocol(unknown_role(name, &network.declared()).to_string()))
        };
        let from = from.map_or(Ok(Source::Any), source)?;
        if take != Take::One && !matches!(from, Source::Family(_)) {
            return Err(Violation::Protocol("it gathers or collects from a role that is not a family".to_owned()));
        }
        Ok(Receive { request, from, take, gathered: BTreeSet::new() })
    }

    fn covers(&self, network: &Network, peer: RoleId) -> bool {
        match self.from {
            Source::Any => true,
            Source::Role(only) => only == peer,
            Source::Family(at) => declared_name(network.role_name(peer)) == network.families[at].name,
        }
    }

    fn accepts(&self, network: &Network, peer: RoleId) -> bool {
        self.covers(network, peer) && !self.gathered.contains(&peer)
    }
}

pub(crate) struct Receiver<'a> {
    pub(crate) env: &'a Env,
    pub(crate) track: &'a mut Track,
    pub(crate) receives: &'a mut Vec<Receive>,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) channels: &'a mut Channels,
    pub(crate) reporter: &'a mut Reporter,
}

pub(crate) fn request_for(receives: &[Receive], network: &Network, from: RoleId) -> Option<usize> {
    receives.iter().position(|receive| receive.accepts(network, from))
}

/// The peers from which the protocol lets a role receive now, and for which its instance has a pending `receive`.
pub(crate) fn awaited(track: &Track, receives: &[Receive], network: &Network) -> Vec<RoleId> {
    let (machine, cursor) = (track.machine(network), &track.progress.cursor);
    let is_receive = |direction| direction == Direction::Receive;
    let mut peers: Vec<RoleId> = match receives[..] {
        [] => Vec::new(),
        [Receive { from: Source::Role(only), .. }] => {
            let allowed = cursor.transitions_with(machine, only).any(|it| is_receive(it.edge.action.direction));
            allowed.then_some(only).into_iter().collect()
        }
        _ => {
            let actions = cursor.transitions(machine).map(|it| &it.edge.action);
            actions.filter(|action| is_receive(action.direction)).map(|action| action.peer).collect()
        }
    };
    peers.dedup();
    peers.retain(|peer| request_for(receives, network, *peer).is_some());
    peers
}

impl Receiver<'_> {
    /// Answers one request of a live instance, or as much of a gather as has arrived. `is_race` is set if it has other requests too.
    pub(crate) fn deliver(&mut self, is_race: bool) -> bool {
        let mut senders = awaited(self.track, self.receives, &self.env.network);
        let has_several_senders = senders.len() > 1;
        let mut busy = self.channels.drain.busy(self.track, self.env, &senders);
        senders.retain(|from| self.is_available(*from));
        // Senders with the fewest received messages come first, so that none starves. Crashed ones come last, because their `crash` can
        // always be received again.
        let progress = &self.track.progress;
        senders.sort_by_key(|sender| (progress.crashed.contains(sender), progress.received.get(*sender)));
        let Some(at) = senders.first().and_then(|from| self.request_for(*from)) else {
            return false;
        };
        let take = self.receives[at].take;
        senders.retain(|from| self.request_for(*from) == Some(at));
        busy.retain(|from| take == Take::Available && self.request_for(*from) == Some(at));
        if !busy.iter().all(|from| self.is_available(*from)) {
            return false;
        }
        let mut room = MAX_BATCH_MESSAGES;
        if !busy.is_empty() {
            self.channels.drain.count_round(self.track.role, self.env, self.reporter);
            room = usize::MAX;
        }
        let mut senders = VecDeque::from(senders);
        while let Some(from) = senders.pop_front() {
            let has_more = |this: &Self| {
                room -= 1;
                senders.push_back(from);
                while senders.pop_front_if(|next| !this.is_available(*next)).is_some() {}
                room > 0 && !senders.is_empty()
            };
            let Some((more, discarded)) = self.hand_over(at, from, has_more) else { break };
            self.reporter.record(self.track, Event::Received { from, more });
            // A complete gather is the same in whichever order its messages came.
            if is_race || discarded || (has_several_senders && take != Take::Each) {
                self.reporter.mark_choice();
            }
            if !more {
                break;
            }
        }
        true
    }

    /// Delivers the next message of one sender to a live instance, if it has arrived and the instance has requested it.
    pub(crate) fn deliver_from(&mut self, from: RoleId, more: bool) -> bool {
        let request = self.request_for(from);
        let Some((more, _)) = request.and_then(|at| self.hand_over(at, from, |_| more)) else { return false };
        self.reporter.record(self.track, Event::Received { from, more });
        self.reporter.mark_choice();
        true
    }

    /// Delivers a recorded message, if it has arrived and the instance has requested it.
    pub(crate) fn repeat(&mut self, from: RoleId, more: bool) -> bool {
        self.request_for(from).and_then(|at| self.hand_over(at, from, |_| more)).is_some()
    }

    fn request_for(&self, from: RoleId) -> Option<usize> {
        request_for(self.receives, &self.env.network, from)
    }

    fn is_available(&self, from: RoleId) -> bool {
        // A gather or a named receive gets a repeated `crash`, because the role may still have work in other lanes.
        let insists = || {
            let request = self.request_for(from).map(|at| &self.receives[at]);
            request.is_some_and(|it| it.take == Take::Each || matches!(it.from, Source::Role(_)))
                && !self.channels.is_stranded(self.track, self.env)
        };
        self.channels.receivable(self.track, &self.env.network, from).is_some()
            && (self.track.progress.crashed.is_empty()
                || self.channels.productive_receive(self.track, &self.env.network, from).is_some()
                || insists())
    }

    /// Delivers one message. Returns whether the request stays open, and whether a quorum has discarded messages.
    fn hand_over(&mut self, at: usize, from: RoleId, has_more: impl FnOnce(&Self) -> bool) -> Option<(bool, bool)> {
        let network = &self.env.network;
        let transition = self.channels.receivable(self.track, network, from)?;
        let (message, ticket, discarded) = self.channels.receive(self.track, network, transition);
        let (machine, cursor) = (self.track.machine(network), &self.track.progress.cursor);
        let (in_fork, receive) = (cursor.node().is_none(), &self.receives[at]);
        let (mut ready, mut last) = (false, transition.is_in_lane() && !in_fork);
        let has_crashed = self.track.progress.crashed.contains(&from);
        let more = match (receive.take, receive.from) {
            (Take::Each, Source::Family(family)) => {
                let is_due = |peer| peer != from && receive.accepts(network, peer);
                !last
                    && receive.gathered.len() + 1 < network.families[family].members.len()
                    && (in_fork || continues_sequence(self.track, network, &message.label, is_due))
            }
            (Take::Available, Source::Family(family)) => {
                // A family of one has no fork, so only the label tells whether a send still belongs to the pool.
                let is_stop =
                    |label: &str| machine.pools(&network.families[family]).iter().any(|pool| pool.stop == label);
                let mut actions = cursor.transitions_with(machine, from).map(|it| &it.edge.action);
                ready = actions
                    .any(|it| it.direction == Direction::Send && (in_fork || !has_crashed || is_stop(&it.label)));
                last |= !in_fork && !cursor.transitions(machine).any(|it| receive.covers(network, it.edge.action.peer));
                last |= self.channels.is_stranded(self.track, self.env);
                in_fork && has_more(self)
            }
            _ => false,
        };
        let receive = &mut self.receives[at];
        let header = ToWorker::Message {
            request: receive.request,
            from: network.role_name(from).to_owned(),
            label: message.label,
            content_type: message.payload.content_type,
            now: message.now.0,
            taken: self.track.progress.taken,
            more,
            ready,
            ended: receive.take == Take::Available
                && (last || has_crashed || cursor.transitions_with(machine, from).next().is_none()),
            last: last && receive.take == Take::Available,
            state: cursor.node(),
        };
        if !more {
            self.receives.remove(at);
        } else if receive.take == Take::Each {
            receive.gathered.insert(from);
        }
        self.outbox.write_after(ticket, header, message.payload.data);
        Some((more, discarded))
    }
}

/// Whether a gather continues outside a fork, as in `foreach`: the same label comes next from a member that is due, at once or in
/// reply to one message. A range with one member has no fork either, and ends here.
fn continues_sequence(track: &Track, network: &Network, label: &str, is_due: impl Fn(RoleId) -> bool) -> bool {
    let (machine, cursor) = (track.machine(network), &track.progress.cursor);
    let brings_label = |edge: &Edge, peer| {
        let action = &edge.action;
        action.direction == Direction::Receive && action.peer == peer && (action.label == label || label == CRASH)
    };
    let Some(node) = cursor.node().map(|node| machine.node(node)) else { return false };
    let is_next = |edge: &Edge| {
        let peer = edge.action.peer;
        let is_request = || {
            edge.action.direction == Direction::Send
                && machine.node(edge.to).edges.iter().any(|it| brings_label(it, peer))
        };
        is_due(peer) && (brings_label(edge, peer) || is_request())
    };
    let is_lane_due = |lane: &StateId| {
        machine.node(*lane).edges.iter().any(|it| is_due(it.action.peer) && brings_label(it, it.action.peer))
    };
    node.edges.iter().any(is_next) || node.forks.iter().any(|fork| fork.lanes.iter().all(is_lane_due))
}

/// The violation of an idle, live instance that waits only for messages which the protocol does not allow now.
pub(crate) fn impossible_receive(track: &Track, receives: &[Receive], env: &Env) -> Option<Violation> {
    let (first, network) = (receives.first()?, &*env.network);
    let machine = track.machine(network);
    // Such a role is dropped when the others finish, as it would be in a loop.
    if machine.on_demand && track.progress.cursor.is_final(machine) {
        return None;
    }
    if track.recorded().is_some() || track.was_ended() || !awaited(track, receives, network).is_empty() {
        return None;
    }
    let from = match first.from {
        Source::Any => String::new(),
        Source::Role(from) => format!(" from `{}`", network.role_name(from)),
        Source::Family(at) => format!(" from `{}[*]`", network.families[at].name),
    };
    let expected = track.expected(network);
    Some(Violation::Protocol(format!("it waits for a message{from}, but the protocol requires it to {expected}")))
}
