//! Validates the `standby`, `replicas`, `restart_every`, `restart_above` and `relies_on` settings of an app's roles.

use std::collections::BTreeSet;

use crate::cluster::workers::MAX_STANDBY;
use crate::limits::NAME_BYTES;
use crate::printable::excerpt;
use crate::reply::Refusal;
use crate::revision::roles::{Hosting, RoleSettings};

const MAX_REPLICAS: u16 = 9;
const MIN_RESTART_MS: u64 = 100;
const MIN_RESTART_BYTES: u64 = 1 << 20;

pub(crate) fn check(roles: &[RoleSettings]) -> Result<(), Refusal> {
    for role in roles {
        let checked = check_processes(role).and_then(|()| check_providers(role, roles));
        checked.map_err(|problem| Refusal::Invalid(format!("role `{}` {problem}", role.name)))?;
    }
    check_cycles(roles)
}

fn check_processes(role: &RoleSettings) -> Result<(), String> {
    let used = [
        ("standby", role.standby > 0),
        ("replicas", role.replicas.is_some_and(|replicas| replicas > 1)),
        ("restart_every", role.restart_every_ms.or(role.restart_every_sessions).is_some()),
        ("restart_above", role.restart_above_bytes.is_some()),
        ("relies_on", !role.relies_on.is_empty()),
    ];
    if let Some((key, _)) = used.iter().find(|(_, is_used)| *is_used && role.hosting == Hosting::External) {
        return Err(format!("is external, so it has no process to which `{key}` could apply\nhint: remove `{key}`"));
    }
    if let Some(replicas) = role.replicas.filter(|replicas| replicas % 2 == 0 || *replicas > MAX_REPLICAS) {
        return Err(format!(
            "has `replicas = {replicas}`, but voting needs an odd number of at most {MAX_REPLICAS}\n\
             hint: 3 copies tolerate one faulty copy, and 5 tolerate two"
        ));
    }
    if role.standby > MAX_STANDBY {
        return Err(format!("has `standby = {}`, and the limit is {MAX_STANDBY}", role.standby));
    }
    if role.restart_every_sessions == Some(0) || role.restart_every_ms.is_some_and(|ms| ms < MIN_RESTART_MS) {
        return Err(format!("needs a `restart_every` of at least 1 session or {MIN_RESTART_MS} ms"));
    }
    if let Some(bytes) = role.restart_above_bytes.filter(|bytes| *bytes < MIN_RESTART_BYTES) {
        return Err(format!(
            "has a `restart_above` of {bytes} bytes, which every process exceeds\nhint: give a unit, such as \"512MiB\""
        ));
    }
    Ok(())
}

fn check_providers(role: &RoleSettings, roles: &[RoleSettings]) -> Result<(), String> {
    let with_code = || roles.iter().filter(|it| it.hosting != Hosting::External && it.name != role.name);
    let Some(name) = role.relies_on.iter().find(|name| with_code().all(|it| it.name != **name)) else { return Ok(()) };
    let names: Vec<&str> = with_code().map(|it| it.name.as_str()).collect();
    let choices = if names.is_empty() { "there is none".to_owned() } else { format!("those are {}", names.join(", ")) };
    Err(format!("relies on `{}`, which is not another role with code; {choices}", excerpt(name, NAME_BYTES)))
}

fn check_cycles(roles: &[RoleSettings]) -> Result<(), Refusal> {
    let (mut waiting, mut started): (Vec<&RoleSettings>, BTreeSet<&String>) = (roles.iter().collect(), BTreeSet::new());
    while let Some(at) = waiting.iter().position(|role| role.relies_on.iter().all(|name| started.contains(name))) {
        started.insert(&waiting.remove(at).name);
    }
    if waiting.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = waiting.iter().map(|role| format!("`{}`", role.name)).collect();
    Err(Refusal::Invalid(format!(
        "`relies_on` has a cycle, so {} could never start\nhint: keep it only on the roles that use a service",
        names.join(" and ")
    )))
}
