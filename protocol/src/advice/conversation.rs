//! Steps through a compiled protocol one statement at a time, with every message delivered at once, so that an earlier protocol can be
//! compared with a changed source to suggest `patch` blocks.

use std::collections::BTreeSet;

use crate::image::{Action, Direction, RoleId, StateId};
use crate::network::{Cursor, Network, PROMPT, Participant, Transition, declared_name};

/// One message of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Message<'a> {
    pub(super) from: RoleId,
    pub(super) to: RoleId,
    pub(super) label: &'a str,
    pub(super) payload: &'a [String],
    /// Nothing is sent: the receiver detects a crash.
    pub(super) is_crash: bool,
}

/// A statement that the protocol allows next.
pub(super) struct Statement<'a> {
    pub(super) text: String,
    pub(super) sender: String,
    /// What precedes a later branch that begins with it: `or`, and its trigger.
    pub(super) separator: String,
    pub(super) messages: Vec<Message<'a>>,
    pub(super) after: Cursors,
}

/// One copy of the block of a `par i in` or a `foreach`: its variable, and the end of its members' names, such as `[2]`.
pub(super) type Lane<'a> = Option<(&'a str, &'a str)>;

/// Where each role is.
pub(super) type Cursors = Vec<Cursor>;

#[derive(Clone, Copy)]
pub(super) struct Conversation<'a> {
    pub(super) network: &'a Network,
}

impl<'a> Conversation<'a> {
    pub(super) fn start(self) -> Cursors {
        self.network.roles.iter().map(|role| Cursor::at(role.initial)).collect()
    }

    pub(super) fn has_ended(self, cursors: &Cursors) -> bool {
        cursors.iter().zip(&self.network.roles).all(|(cursor, role)| cursor.may_end(role))
    }

    /// Whether every role, or member of the lane, can do what it can at the head of a loop. A loop that has no label here is not compared.
    pub(super) fn is_at_head(self, cursors: &Cursors, label: &str, lane: Lane<'_>) -> bool {
        let roles = cursors.iter().zip(&self.network.roles);
        roles.filter(|(_, role)| lane.is_none_or(|(_, index)| role.name.ends_with(index))).all(|(cursor, role)| {
            role.loops.get(label).is_none_or(|head| {
                let can = |it: Transition<'_>| {
                    let Action { direction, peer, label, .. } = &it.edge.action;
                    cursor.find(role, *direction, *peer, label).is_some()
                };
                Cursor::at(*head).transitions(role).all(can) && (!role.node(*head).is_final() || cursor.may_end(role))
            })
        })
    }

    /// The labels of the loops at whose heads the roles are.
    pub(super) fn heads(self, cursors: &Cursors, lane: Lane<'_>) -> Vec<&'a str> {
        let labels: BTreeSet<_> = self.network.roles.iter().flat_map(|role| role.loops.keys()).collect();
        labels.into_iter().map(String::as_str).filter(|label| self.is_at_head(cursors, label, lane)).collect()
    }

    pub(super) fn begins_loop(self, label: &str, message: &Message<'_>) -> bool {
        let role = &self.network.roles[message.from.index()];
        let head = role.loops.get(label).map(|head| Cursor::at(*head));
        head.is_some_and(|head| head.find(role, Direction::Send, message.to, message.label).is_some())
    }

    /// The cursors after the messages of one statement, if the protocol allows them here.
    pub(super) fn after(self, cursors: &Cursors, messages: &[Message<'_>]) -> Option<Cursors> {
        let mut cursors = cursors.clone();
        let mut discarded = Vec::new();
        for message in messages {
            let Message { from, to, .. } = *message;
            if !message.is_crash && self.take(&mut cursors, (from, Direction::Send, to), message).is_none() {
                let prompt = Message { label: PROMPT, payload: &[], ..*message };
                self.take(&mut cursors, (to, Direction::Send, from), &prompt)?;
                self.take(&mut cursors, (from, Direction::Receive, to), &prompt)?;
                self.take(&mut cursors, (from, Direction::Send, to), message)?;
            }
            if !discarded.contains(&from) {
                discarded.extend(self.take(&mut cursors, (to, Direction::Receive, from), message)?);
            }
        }
        Some(cursors)
    }

    fn take(
        self,
        cursors: &mut Cursors,
        (role, direction, peer): (RoleId, Direction, RoleId),
        message: &Message<'_>,
    ) -> Option<Vec<RoleId>> {
        let (machine, cursor) = (self.network.roles.get(role.index())?, cursors.get_mut(role.index())?);
        let transition = cursor.find(machine, direction, peer, message.label)?;
        (transition.edge.action.payload == message.payload).then(|| cursor.take(machine, transition))
    }

    /// The statements that could come next, by sender. Equal messages of the members of a family form one statement.
    pub(super) fn statements(self, cursors: &Cursors, lane: Lane<'_>) -> Vec<Statement<'a>> {
        let mut sends = Vec::new();
        for ((from, role), cursor) in self.network.role_ids().zip(&self.network.roles).zip(cursors) {
            let actions = cursor.transitions(role).map(|it| &it.edge.action);
            let actions = actions.filter(|it| it.direction == Direction::Send && it.label != PROMPT);
            sends.extend(actions.map(|it| Message {
                from,
                to: it.peer,
                label: &it.label,
                payload: &it.payload,
                is_crash: false,
            }));
        }
        let name = |role: RoleId| self.network.role_name(role);
        let key = |it: &Message<'a>| (declared_name(name(it.from)), declared_name(name(it.to)), it.label, it.payload);
        let is_in_lane = |role| lane.is_none_or(|(_, index)| !name(role).ends_with(']') || name(role).ends_with(index));
        sends.retain(|it| is_in_lane(it.from) && is_in_lane(it.to));
        sends.sort_by_key(key);
        let groups = sends.chunk_by(|one, next| key(one) == key(next));
        let mut statements: Vec<_> = groups.filter_map(|messages| self.statement(cursors, messages, lane)).collect();
        statements.sort_by_key(|it| (it.sender.clone(), it.separator.len()));
        statements
    }

    fn statement(self, cursors: &Cursors, messages: &[Message<'a>], lane: Lane<'_>) -> Option<Statement<'a>> {
        let (Message { from, to, label, payload, .. }, last) = (*messages.first()?, messages.last()?);
        let (sender, receiver) = (self.reference(from, last.from, lane), self.reference(to, last.to, lane));
        let (machine, cursor) = (&self.network.roles[to.index()], &cursors[to.index()]);
        let fork = cursor.find(machine, Direction::Receive, from, label).and_then(|it| it.lane());
        let quorum = fork.and_then(|(fork, _)| machine.node(cursor.state()).forks[fork].quorum);
        let quorum = quorum.map_or_default(|count| format!("{count} of "));
        let mut fallbacks = cursors[from.index()].fallbacks(&self.network.roles[from.index()]).iter();
        let fallback = fallbacks.find(|it| it.sends[0].label == label);
        let separator = fallback.map_or("or".to_owned(), |it| format!("or {}", it.trigger.source()));
        let text = format!("{label}({}) from {quorum}{sender} to {receiver};", payload.join(", "));
        Some(Statement { text, sender, separator, messages: messages.to_vec(), after: self.after(cursors, messages)? })
    }

    /// The name of a role, or of a range of members.
    fn reference(self, first: RoleId, last: RoleId, lane: Lane<'_>) -> String {
        let (from, to) = (self.network.role_name(first), self.network.role_name(last));
        let family = declared_name(from);
        match (self.network.family(family).map(|it| &it.members), lane) {
            (Some(_), Some((variable, _))) => format!("{family}[{variable}]"),
            (Some(all), None) if (all.first(), all.last()) == (Some(&first), Some(&last)) => format!("{family}[*]"),
            (Some(_), None) if first != last => format!("{}..{}", from.trim_end_matches(']'), &to[family.len() + 1..]),
            _ => from.to_owned(),
        }
    }
}

/// Whether a role has the same traces in two networks with the same role ids.
pub(super) fn is_equivalent(one: &Participant, other: &Participant) -> bool {
    let mut seen = BTreeSet::from([(one.initial, other.initial)]);
    let mut open = vec![(one.initial, other.initial)];
    while let Some((own, its)) = open.pop() {
        let (own, its) = (steps(one, own), steps(other, its));
        if !own.iter().map(|(name, _)| name).eq(its.iter().map(|(name, _)| name)) {
            return false;
        }
        let next = own.iter().zip(&its).flat_map(|((_, own), (_, its))| own.iter().copied().zip(its.iter().copied()));
        open.extend(next.filter(|pair| seen.insert(*pair)));
    }
    true
}

/// An edge or a fork: its first actions and its quorum.
type StepName<'a> = (Vec<&'a Action>, Option<u16>);

/// The edges and forks of a node, sorted, each with the nodes that follow it.
fn steps(role: &Participant, id: StateId) -> Vec<(StepName<'_>, Vec<StateId>)> {
    let firsts = |lane: &StateId| role.node(*lane).edges.iter().map(|edge| &edge.action).min();
    let mut steps: Vec<_> =
        role.node(id).edges.iter().map(|edge| ((vec![&edge.action], None), vec![edge.to])).collect();
    for fork in &role.node(id).forks {
        let mut lanes = fork.lanes.clone();
        lanes.sort_by_key(firsts);
        let name = (lanes.iter().filter_map(firsts).collect(), fork.quorum);
        lanes.push(fork.join);
        steps.push((name, lanes));
    }
    steps.sort();
    steps
}
