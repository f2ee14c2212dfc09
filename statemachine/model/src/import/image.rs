//! Validates a compiled protocol (an *image*) before anything relies on its shape, and computes its id. Releases up to 0.8.0 registered
//! such images for deployment files; `rekindle protocol check` also applies the validation.

use std::collections::BTreeSet;

use rekindle_protocol::image::{Image, Machine, RoleId, State};
use serde::{Serialize, Serializer};

use crate::cluster::limits;
use crate::encoding::bytes;
use crate::ids::ProtocolId;
use crate::reply::Rejection;

/// The id of a protocol: its name and a digest of its image.
pub fn protocol_id(image: &Image) -> ProtocolId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&bytes::encode(&WithoutBorders(image)));
    // Images from before format 3 have no borders, and keep their ids.
    let borders = borders(image);
    if borders.iter().any(|states| !states.is_empty()) {
        hasher.update(&bytes::encode(&borders));
    }
    let digest = hasher.finalize().to_hex();
    ProtocolId(format!("{}@{}", image.name, &digest[..16]))
}

/// By role, the states that are borders.
fn borders(image: &Image) -> Vec<Vec<usize>> {
    let marked = |machine: &Machine| {
        machine.states.iter().enumerate().filter(|(_, state)| state.border).map(|(place, _)| place).collect()
    };
    image.machines.iter().map(marked).collect()
}

/// An image without its borders.
struct WithoutBorders<'a>(&'a Image);

impl Serialize for WithoutBorders<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let state = |state: &'_ State| (state.name.clone(), state.edges.clone());
        let machines = self.0.machines.iter();
        let machines: Vec<_> =
            machines.map(|machine| (machine.initial, machine.states.iter().map(state).collect::<Vec<_>>())).collect();
        (&self.0.name, &self.0.roles, machines).serialize(serializer)
    }
}

/// Validates an image's structure and size, and returns its id.
pub fn check(image: &Image) -> Result<ProtocolId, Rejection> {
    check_names(image)?;
    if image.machines.len() != image.roles.len() {
        return Err(invalid("a protocol has one machine for each role".to_owned()));
    }
    for (role, machine) in image.role_ids().zip(&image.machines) {
        check_machine(image, role, machine)?;
    }
    if bytes::encode(image).len() > limits::IMAGE_BYTES {
        return Err(Rejection::limit("bytes of a protocol", limits::IMAGE_BYTES));
    }
    Ok(protocol_id(image))
}

fn check_names(image: &Image) -> Result<(), Rejection> {
    if image.roles.is_empty() {
        return Err(invalid("a protocol has at least one role".to_owned()));
    }
    if image.roles.len() > limits::ROLES {
        return Err(Rejection::limit("roles of a protocol", limits::ROLES));
    }
    for name in image.roles.iter().chain([&image.name]) {
        if name.is_empty() || name.len() > limits::NAME_BYTES {
            return Err(invalid(format!("names have 1 to {} bytes", limits::NAME_BYTES)));
        }
    }
    let distinct: BTreeSet<&String> = image.roles.iter().collect();
    if distinct.len() != image.roles.len() {
        return Err(invalid("two roles of a protocol have the same name".to_owned()));
    }
    Ok(())
}

fn check_machine(image: &Image, role: RoleId, machine: &Machine) -> Result<(), Rejection> {
    let name = image.role_name(role);
    if machine.state(machine.initial).is_none() {
        return Err(invalid(format!("the machine of role `{name}` starts in a state that it does not have")));
    }
    for state in &machine.states {
        check_state(image, role, machine, state)?;
    }
    Ok(())
}

fn check_state(image: &Image, role: RoleId, machine: &Machine, state: &State) -> Result<(), Rejection> {
    let wrong = |what: &str| {
        let role = image.role_name(role);
        Err(invalid(format!("state `{}` of role `{role}` {what}", state.name)))
    };
    if state.edges.len() > limits::EDGES {
        return Err(Rejection::limit("edges of a state", limits::EDGES));
    }
    let mut events = BTreeSet::new();
    for edge in &state.edges {
        if machine.state(edge.to).is_none() {
            return wrong("leads to a state that does not exist");
        }
        if edge.action.peer == role || edge.action.peer.index() >= image.roles.len() {
            return wrong("has an event with no other role");
        }
        if !events.insert((edge.action.direction, edge.action.peer, &edge.action.label)) {
            return wrong("has the same event twice");
        }
    }
    Ok(())
}

fn invalid(reason: String) -> Rejection {
    Rejection::invalid(reason)
}
