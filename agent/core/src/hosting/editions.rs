//! Tells a session that is being cancelled which journal format (*edition*) each role's worker writes, because the edition decides how the
//! cancellation is delivered to that role.

use std::collections::BTreeMap;

use rekindle_model::ids::Generation;
use rekindle_model::interactions::ledger::EditionRules;
use rekindle_protocol::image::RoleId;

use super::ProcessId;
use super::host::Host;
use super::pools::Process;
use crate::interactions::Registration;

/// Stores the editions of a worker's workflows. A stop may be waiting for them.
pub(super) fn register(host: &mut Host, process: ProcessId, editions: BTreeMap<String, u32>) {
    host.pools.note_editions(process, editions);
    let instances = host.pools.get(process).into_iter().flat_map(|it| &it.instances);
    host.dirty.extend(instances.filter_map(|id| Some(host.instances.get(id)?.session)));
}

/// Has the session advance again if a registration is new to it.
pub(super) fn announce(host: &mut Host, generation: Generation) {
    let Some(hosted) = host.sessions.get_mut(&generation).filter(|it| it.session.is_stopping()) else { return };
    for (role, placement) in (0..=u16::MAX).map(RoleId).zip(&hosted.roles) {
        let process = placement.instance.and_then(|id| host.pools.get(host.instances.get(&id)?.process));
        let registration = process.map_or(Registration::Absent, |it| of_process(it, &hosted.spec.workflow));
        if hosted.session.note_registration(role, registration) {
            host.dirty.insert(generation);
        }
    }
}

fn of_process(process: &Process, workflow: &str) -> Registration {
    match process.editions.get(workflow).or_else(|| process.editions.get("")) {
        Some(number) => Registration::Edition(EditionRules::of(*number)),
        None if process.ready || process.site.is_some() => Registration::Absent,
        None => Registration::Pending,
    }
}
