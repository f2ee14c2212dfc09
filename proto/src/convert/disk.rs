//! The progress of the roles that are stored on an agent's disk.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::agents::{DiskProgress, RoleProgress};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};

use crate::v1;

/// Converts to the wire type.
pub fn to_wire(disk: DiskProgress) -> v1::OnDisk {
    let role = |((session, generation, role), reached): ((SessionId, Generation, RoleId), RoleProgress)| {
        let RoleProgress { incarnation, position } = reached;
        let (incarnation, role) = (incarnation.0, u32::from(role.0));
        v1::RoleOnDisk { session: session.0, generation: generation.0, role, incarnation, position }
    };
    v1::OnDisk { roles: disk.into_iter().map(role).collect() }
}

/// Converts from the wire type. Skips role numbers that are out of range, since no protocol has such a role.
pub fn from_wire(disk: v1::OnDisk) -> DiskProgress {
    let role = |kept: v1::RoleOnDisk| {
        let role = RoleId(u16::try_from(kept.role).ok()?);
        let reached = RoleProgress { incarnation: Incarnation(kept.incarnation), position: kept.position };
        Some(((SessionId(kept.session), Generation(kept.generation), role), reached))
    };
    disk.roles.into_iter().filter_map(role).collect()
}
