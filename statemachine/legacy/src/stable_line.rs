//! Converts the stable line of a deployment session, as releases up to 0.8.0 stored it, to the journals of an app
//! session.
//!
//! No message is in transit on a stable line, so each journal is one checkpoint without events. That checkpoint also
//! has the role's later steps. They stay out of the ledger, because their records do not tell an effect from an input,
//! nor a step before the checkpoint from one after it.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::{EntryTime, SessionKey};
use rekindle_model::import::{ImportedCheckpoint, RoleMode, StableLine, StableRole, image};
use rekindle_model::journal::{Checkpoint, Journal, Progress, Question};
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::saved::Saved;
use rekindle_model::shared::Shared;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::history::Base;
use rekindle_protocol::image::{Direction, Machine, RoleId, State, StateId};
use rekindle_protocol::network::{Cursor, Network, Participant, Transition, declared_name};
use rekindle_protocol::recovery::policy::Mode;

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

/// The copy from which the app session starts.
pub fn convert(line: StableLine, destination: &Destination<'_>) -> Result<Saved, Refusal> {
    let Destination { spec, network, .. } = destination;
    check(&line)?;
    if !network.roles.iter().map(|role| &role.name).eq(&line.image.roles) {
        return Err(other_protocol(&format!("the session has the roles {}", line.image.roles.join(", "))));
    }
    let machines = line.image.machines.iter().zip(&network.roles);
    let roles = line.roles.into_iter().zip(machines).map(|(role, machines)| convert_role(role, machines, destination));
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
fn check(line: &StableLine) -> Result<(), Refusal> {
    let damaged = |what: &str| Refusal::Invalid(format!("the snapshot is damaged: {what}"));
    image::check(&line.image).map_err(|rejection| damaged(&rejection.to_string()))?;
    if line.roles.len() != line.image.roles.len() || !line.roles.iter().all(|role| role.base.is_plausible()) {
        return Err(damaged("its roles are not those of its protocol"));
    }
    let base_of = |peer: RoleId| line.roles.get(peer.index()).map(|role| &role.base);
    for (id, StableRole { base, .. }) in line.image.role_ids().zip(&line.roles) {
        let is_received = |(peer, count)| base_of(peer).is_some_and(|peer| peer.received.get(id) == count);
        let is_sent = |(peer, count)| base_of(peer).is_some_and(|peer| peer.sent.get(id) == count);
        if !base.sent.iter().all(is_received) || !base.received.iter().all(is_sent) {
            let name = line.image.role_name(id);
            return Err(damaged(&format!("role `{name}` and its peers count different numbers of messages")));
        }
    }
    Ok(())
}

fn convert_role(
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
