//! Tracks the state of a JSON-lines worker's role in its protocol's state machine. The `start` line names the state in which a worker
//! resumes, and the rules for borders (where it may save a checkpoint) and for a worker's end depend on that state.

use rekindle_launch::json_lines::Spec;
use rekindle_protocol::image::{Direction, Edge, Machine, State, StateId};
use rekindle_protocol::program::load;

use super::Families;

#[derive(Debug)]
pub(super) struct Course {
    machine: Machine,
    /// The names of the machine's peers.
    roles: Vec<String>,
}

impl Course {
    /// `None` if the protocol has no plain state machines, for example because of a pool or a deadline.
    pub(super) fn of(spec: &Spec, role: &str, families: &Families) -> Option<Self> {
        let Some(protocol) = &spec.protocol else {
            let machine = spec.states.as_ref().or(spec.machine.as_ref())?;
            return Some(Course { machine: machine.clone(), roles: spec.roles.clone() });
        };
        let program = load(&protocol.main, &protocol.include, &mut |path| protocol.files.get(path).cloned()).ok()?;
        let sizes = families.iter().map(|(name, family)| Some((name.clone(), u16::try_from(family.size).ok()?)));
        let image = program.with_sizes(sizes.collect::<Option<_>>()?).compile(protocol.name.as_deref()).ok()?;
        let machine = image.machine(image.role(role)?)?.clone();
        Some(Course { machine, roles: image.roles })
    }

    /// Differs between machines that number their states differently.
    pub(super) fn digest(&self) -> u64 {
        super::digest(&serde_json::to_vec(&self.machine).unwrap_or_default())
    }

    pub(super) fn initial(&self) -> StateId {
        self.machine.initial
    }

    pub(super) fn state(&self, place: StateId) -> Option<&State> {
        self.machine.state(place)
    }

    /// The state with this name. If several have it, only the one with the expected number counts.
    pub(super) fn find(&self, name: &str, expected: Option<StateId>) -> Option<StateId> {
        let states = (0..).map(StateId).zip(&self.machine.states);
        let named: Vec<StateId> = states.filter(|(_, state)| state.name == name).map(|(id, _)| id).collect();
        if let [only] = named[..] { Some(only) } else { expected.filter(|id| named.contains(id)) }
    }

    /// The state after an event, if the machine has it.
    pub(super) fn after(&self, place: StateId, direction: Direction, peer: &str, label: &str) -> Option<StateId> {
        let is_taken =
            |edge: &&Edge| edge.action.direction == direction && edge.action.label == label && self.peer(edge) == peer;
        self.state(place)?.edges.iter().find(is_taken).map(|edge| edge.to)
    }

    /// The events that a state allows, as `peer!label` and `peer?label`.
    pub(super) fn events(&self, state: &State) -> Vec<String> {
        let text = |edge: &Edge| format!("{}{}{}", self.peer(edge), edge.action.direction.sign(), edge.action.label);
        state.edges.iter().map(text).collect()
    }

    /// The peer from which a state receives, if there is exactly one.
    pub(super) fn sender(&self, state: &State) -> Option<&str> {
        let receives = state.edges.iter().filter(|edge| edge.action.direction == Direction::Receive);
        let mut peers = receives.map(|edge| self.peer(edge));
        peers.next().filter(|first| peers.all(|peer| peer == *first))
    }

    fn peer(&self, edge: &Edge) -> &str {
        self.roles.get(edge.action.peer.index()).map_or("?", String::as_str)
    }
}
