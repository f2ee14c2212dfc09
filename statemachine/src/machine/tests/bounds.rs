//! Tests of limits that are too large to reach through ordinary commands.

use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::command::AgentReport;
use rekindle_legacy::limits::CHECKPOINT_TOTAL_BYTES;
use rekindle_model::ids::{Generation, Incarnation};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_protocol::image::RoleId;
use rekindle_state::entry::EntryCommand;

use super::costs::{World, session};

/// A checkpoint of a role, `events` events after the position `after`.
fn save(number: u32, role: u16, after: u64, events: usize) -> EntryCommand {
    EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpoint {
        session: session(number),
        generation: Generation::UNNAMED,
        role: RoleId(role),
        incarnation: Incarnation(1),
        after,
        steps: vec![0; events],
        raised: Some(Vec::new()),
        data: vec![1].into(),
    }))
}

/// Otherwise all stable lines would stall, and no space would ever be freed.
#[test]
fn running_sessions_keep_checkpointing_when_the_total_limit_is_reached() {
    let mut world = World::new(2, 1, 0);
    let is_full = |reply: &EntryReply| matches!(reply, EntryReply::Rejected(Rejection::Limit { .. }));
    (0..2).for_each(|role| world.done(save(0, role, 0, 2)));
    world.machine.legacy.index.checkpoint_bytes = CHECKPOINT_TOTAL_BYTES;
    assert!(is_full(&world.apply(save(1, 0, 0, 2), None)), "whoever begins to save waits");
    for position in [2, 4, 6] {
        world.done(save(0, 0, position, 2));
        assert!(
            is_full(&world.apply(save(0, 0, position + 2, 2), None)),
            "it has one that may take the place of the last"
        );
        world.done(save(0, 1, position, 2));
        let stable: Vec<u64> = world
            .machine
            .state()
            .deployments
            .session(&session(0))
            .expect("it runs")
            .roles
            .iter()
            .map(|role| role.progress.stable())
            .collect();
        assert_eq!(stable, [position + 2; 2]);
        assert_eq!(world.machine.legacy.index.checkpoint_bytes, CHECKPOINT_TOTAL_BYTES, "the ones before made room");
    }
    world.machine.legacy.index.checkpoint_bytes = 2 * CHECKPOINT_TOTAL_BYTES;
    assert!(is_full(&world.apply(save(0, 0, 8, 2), None)), "there is an end to it");
}

/// Each scan costs as much as the session's whole history, and every commit waits for it.
#[test]
fn a_requested_checkpoint_triggers_a_stable_line_scan_once_all_roles_have_it() {
    const LONG: usize = 70_000;
    let mut world = World::new(1, 1, 0);
    world.done(save(0, 0, 0, LONG));
    world.done(EntryCommand::Legacy(LegacyCommand::SaveSession {
        session: session(0),
        generation: Generation::UNNAMED,
        border: 5,
        role: None,
    }));
    (0..3).for_each(|number| world.done(save(0, 0, LONG as u64 + 2 * number, 2)));
    assert_eq!(
        world.machine.state().deployments.session(&session(0)).expect("it runs").events_since_scan,
        6,
        "B has not come that far"
    );
}
