//! Views of the state, from which snapshots and digests are made while entries are applied.

use rekindle_legacy::Command as LegacyCommand;
use rekindle_model::cluster::traits::AgentProfile;
use rekindle_model::ids::{AgentId, AgentInstance, NodeId, RequestId, StoreId};
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::StateMachine;

use crate::fixture::Fixture;
use crate::legacy::images::image;

#[test]
fn a_view_stays_as_it_was_when_it_was_taken() {
    let mut fixture = Fixture::default();
    let register =
        |name: &str| EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image: image(name, "A: B!x\nB: A?x") });
    fixture.apply(register("One"));
    let (view, before) = (fixture.machine.state().clone(), fixture.machine.state().snapshot());
    fixture.time = 5;
    fixture.apply_request(register("Two"), Some(RequestId([1; 16])));
    let (agent, address) = (AgentId("east".to_owned()), "host:1".to_owned());
    fixture.apply(EntryCommand::RegisterAgent {
        agent,
        instance: AgentInstance(1),
        address,
        store: StoreId::NONE,
        traits: AgentProfile::default(),
    });
    assert_ne!(fixture.machine.state().snapshot(), before);
    assert_eq!(view.snapshot(), before);
    assert_ne!(view.digest(), fixture.machine.state().digest());
    assert_eq!(fixture.machine.state().clone().digest(), fixture.machine.state().digest());
}

#[test]
fn the_highest_node_id_is_never_forgotten() {
    let mut machine = StateMachine::default();
    machine.note_nodes([1, 4, 2].map(NodeId));
    machine.note_nodes([1, 2].map(NodeId));
    assert_eq!(machine.last_node(), NodeId(4));
    let restored = StateMachine::restore(&machine.state().snapshot()).expect("a snapshot of now");
    assert_eq!(restored.last_node(), NodeId(4));
}
