//! Converts the stable line of a deployment session, as releases up to 0.8.0 stored it, to the journals of an app
//! session.
//!
//! No message is in transit on a stable line, so each journal is one checkpoint without events. That checkpoint also
//! has the role's later steps. They stay out of the ledger, because their records do not tell an effect from an input,
//! nor a step before the checkpoint from one after it.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, Image, Machine, RoleId, State, StateId};
use rekindle_protocol::network::{Cursor, Network, Participant, Transition, declared_name, split_member};
use rekindle_protocol::recovery::policy::Mode;
use serde::{Deserialize, Serialize};

use crate::apps::model::{Checkpoint, Journal, Payload, Progress, Question, RevisionSpec, Saved};
use crate::deployment::protocols;
use crate::deployment::saved::SavedStep;
use crate::encoding::bytes::{self, DecodeError};
use crate::ids::{EntryTime, SessionKey};
use crate::reply::Refusal;
use crate::shared::Shared;

/// The content type of an encoded [`ImportedCheckpoint`].
pub const CHECKPOINT: &str = "application/x-rekindle-imported-checkpoint";
/// The content type of a state that a worker has provided as a file. Any other state is JSON.
pub const FILE_STATE: &str = "application/octet-stream";
const CHECKPOINT_VERSION: u8 = 1;

/// A client's request to continue a deployment session as a session of its app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportRequest {
    /// For each role or family with code, as the deployment file has it now.
    pub modes: BTreeMap<String, RoleMode>,
    /// The content of a snapshot file. With `None`, the request continues the stored session that has its id.
    pub snapshot: Option<StableLine>,
}

/// The settings that determine where a role can resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleMode {
    pub mode: Mode,
    pub fresh_at_borders: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableLine {
    pub image: Image,
    /// In the order of the image's roles.
    pub roles: Vec<StableRole>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableRole {
    pub base: Base,
    pub state: Option<Payload>,
    pub steps: Vec<SavedStep>,
}

/// The first checkpoint of an imported role, which the adapter for JSON lines reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedCheckpoint {
    /// The stored session, whose generation the workers keep. A session from a snapshot file has none.
    pub origin: Option<SessionKey>,
    /// The name of the role's state. Unlike its number, the name does not depend on the release that compiled it.
    pub place: String,
    pub role: StableRole,
}

impl ImportedCheckpoint {
    /// The state's bytes come last, so that an agent can append those of a blob to a checkpoint with an empty state.
    pub fn encode(mut self) -> Payload {
        let state = self.role.state.as_mut().map_or_default(|state| std::mem::take(&mut state.data));
        let mut data = bytes::versioned(CHECKPOINT_VERSION, &self);
        data.extend_from_slice(&state);
        Payload { content_type: CHECKPOINT.to_owned(), data: data.into() }
    }

    pub fn decode(data: &[u8]) -> Result<Self, DecodeError> {
        let (found, body) = bytes::split(data)?;
        if found != CHECKPOINT_VERSION {
            return Err(DecodeError::Version { found, known: CHECKPOINT_VERSION });
        }
        let (mut checkpoint, rest) = bytes::decode_first::<Self>(body)?;
        if let Some(state) = &mut checkpoint.role.state {
            state.data = rest.to_vec().into();
        }
        Ok(checkpoint)
    }
}

/// The app session that an import starts.
#[derive(Clone, Debug)]
pub struct Destination<'a> {
    pub spec: &'a RevisionSpec,
    /// The app's protocol at the [sizes](StableLine::sizes) of the line.
    pub network: Shared<Network>,
    pub modes: &'a BTreeMap<String, RoleMode>,
    pub origin: Option<SessionKey>,
    pub seed: [u8; 16],
    pub now: EntryTime,
}

impl StableLine {
    /// The size of each family.
    pub fn sizes(&self) -> BTreeMap<String, u16> {
        family_sizes(&self.image.roles)
    }

    /// The copy from which the app session starts.
    pub fn convert(self, destination: &Destination<'_>) -> Result<Saved, Refusal> {
        let Destination { spec, network, .. } = destination;
        self.check()?;
        if !network.roles.iter().map(|role| &role.name).eq(&self.image.roles) {
            return Err(other_protocol(&format!("the session has the roles {}", self.image.roles.join(", "))));
        }
        let machines = self.image.machines.iter().zip(&network.roles);
        let roles = self.roles.into_iter().zip(machines).map(|(role, machines)| convert(role, machines, destination));
        Ok(Saved {
            app: spec.app.clone(),
            network: network.clone(),
            seed: destination.seed,
            input: Payload::default(),
            started: destination.now,
            roles: roles.collect::<Result<_, _>>()?,
            timers: <_>::default(),
            signals: Vec::new(),
            signalled: 0,
            steps: 0,
            past_steps: Vec::new(),
            version: 0,
            external: spec.external_roles(),
            stable_keys: true,
            has_unchecked_past: false,
            rollbacks: Some(Box::default()),
            workflow: spec.workflow.clone(),
            inbox: None,
            flow: <_>::default(),
            labels: None,
            apps: String::new(),
            sessions: String::new(),
            earlier: Vec::new(),
            keeps_blobs: false,
            starts_fork: false,
            scheduled_at: None,
            provenance: None,
        })
    }

    /// Checks the line itself, which may come from a file that a user has edited.
    fn check(&self) -> Result<(), Refusal> {
        let damaged = |what: &str| Refusal::Invalid(format!("the snapshot is damaged: {what}"));
        protocols::check(&self.image).map_err(|rejection| damaged(&rejection.to_string()))?;
        if self.roles.len() != self.image.roles.len() || !self.roles.iter().all(|role| role.base.is_plausible()) {
            return Err(damaged("its roles are not those of its protocol"));
        }
        let base_of = |peer: RoleId| self.roles.get(peer.index()).map(|role| &role.base);
        for (id, StableRole { base, .. }) in self.image.role_ids().zip(&self.roles) {
            let is_received = |(peer, count)| base_of(peer).is_some_and(|peer| peer.received.get(id) == count);
            let is_sent = |(peer, count)| base_of(peer).is_some_and(|peer| peer.sent.get(id) == count);
            if !base.sent.iter().all(is_received) || !base.received.iter().all(is_sent) {
                let name = self.image.role_name(id);
                return Err(damaged(&format!("role `{name}` and its peers count different numbers of messages")));
            }
        }
        Ok(())
    }
}

/// The size of each family that has members among these roles.
pub fn family_sizes<'a>(roles: impl IntoIterator<Item = &'a String>) -> BTreeMap<String, u16> {
    let mut sizes = BTreeMap::<String, u16>::new();
    for (family, _) in roles.into_iter().filter_map(|name| split_member(name)) {
        let size = sizes.entry(family.to_owned()).or_default();
        *size = size.saturating_add(1);
    }
    sizes
}

fn convert(
    role: StableRole,
    (machine, participant): (&Machine, &Participant),
    destination: &Destination<'_>,
) -> Result<(Journal, Option<Box<Question>>), Refusal> {
    let name = &participant.name;
    let place = role.base.state.unwrap_or(machine.initial);
    let mut cursors =
        cursors(machine, participant).ok_or_else(|| other_protocol(&format!("role `{name}` has other messages")))?;
    let Some((cursor, state)) = cursors.remove(&place).zip(machine.state(place)) else {
        return Err(Refusal::Invalid(format!("the snapshot is damaged: role `{name}` is in a state that it lacks")));
    };
    let progress = Progress {
        position: role.base.position,
        sent: role.base.sent.clone(),
        received: role.base.received.clone(),
        ..Progress::start(cursor, destination.now)
    };
    let (state, question) = if destination.spec.is_external(name) {
        (Payload::default(), open_question(machine, place, &role.base))
    } else {
        check_mode(name, &role, state, destination.modes.get(declared_name(name)))?;
        let checkpoint = ImportedCheckpoint { origin: destination.origin.clone(), place: state.name.clone(), role };
        let checkpoint = checkpoint.encode();
        checkpoint.check(&format!("the checkpoint of role `{name}`"))?;
        (checkpoint, None)
    };
    let checkpoint = Some(Box::new(Checkpoint { progress, state }));
    Ok((Journal { checkpoint, ..Journal::default() }, question))
}

/// A cursor for each state of the stored machine. `None` unless both machines allow the same events everywhere, which
/// also makes all cursors of one state equivalent.
fn cursors(machine: &Machine, participant: &Participant) -> Option<BTreeMap<StateId, Cursor>> {
    let start = (machine.initial, Cursor::at(participant.initial));
    let mut seen = BTreeSet::from([start.clone()]);
    let mut open = vec![start];
    while let Some((id, cursor)) = open.pop() {
        let state = machine.state(id)?;
        if !cursor.transitions(participant).all(|transition| is_known(state, transition)) {
            return None;
        }
        for edge in &state.edges {
            let transition = cursor.find(participant, edge.action.direction, edge.action.peer, &edge.action.label)?;
            let mut next = cursor.clone();
            next.take(participant, transition);
            if seen.insert((edge.to, next.clone())) {
                open.push((edge.to, next));
            }
        }
    }
    // The smallest cursor of a state is the one that remains, and it is outside a fork if any is.
    Some(seen.into_iter().rev().collect())
}

/// Whether the stored state has this transition. It has a multicast or a gather only in the order of the members.
fn is_known(state: &State, transition: Transition<'_>) -> bool {
    let wanted = &transition.edge.action;
    state.edges.iter().map(|edge| &edge.action).any(|action| {
        (action.direction, &action.label) == (wanted.direction, &wanted.label)
            && (action.peer == wanted.peer || transition.is_in_lane())
    })
}

fn check_mode(name: &str, role: &StableRole, state: &State, mode: Option<&RoleMode>) -> Result<(), Refusal> {
    let can_resume = mode.is_some_and(|RoleMode { mode, fresh_at_borders }| match mode {
        Mode::Stateless => true,
        Mode::Restart => false,
        Mode::Checkpoint | Mode::Replay => role.state.is_some() || (*fresh_at_borders && state.border),
    });
    if can_resume || role.base.position == 0 {
        return Ok(());
    }
    Err(Refusal::Invalid(format!(
        "role `{name}` cannot resume after its event {} in the recovery mode that the file gives it\n\
         hint: keep the `mode` and `fresh_at_borders` with which the session has run",
        role.base.position
    )))
}

/// The question that an external role has received before the line and not answered there. Its payload was never
/// stored.
fn open_question(machine: &Machine, place: StateId, base: &Base) -> Option<Box<Question>> {
    let sends = machine.state(place)?.edges.iter().filter(|edge| edge.action.direction == Direction::Send);
    let mut answers: Vec<String> = sends.map(|edge| edge.action.label.clone()).collect();
    answers.dedup();
    let edges = machine.states.iter().flat_map(|state| &state.edges);
    let arrivals: BTreeSet<_> = edges.filter(|edge| edge.to == place).map(|edge| &edge.action).collect();
    let asked = arrivals.iter().find(|action| action.direction == Direction::Receive)?;
    let label = if arrivals.len() == 1 { asked.label.clone() } else { String::new() };
    let question = Question { number: base.received.sum(), from: asked.peer, label, payload: <_>::default(), answers };
    (question.number > 0 && !question.answers.is_empty()).then(|| Box::new(question))
}

fn other_protocol(difference: &str) -> Refusal {
    Refusal::Invalid(format!(
        "the file has another protocol than the session: {difference}\n\
         hint: continue with the protocol that the session has run; `rekindle session upgrade` changes it afterwards"
    ))
}
