//! Parses, validates and adds up counted resources, such as GPUs. Agents declare them, roles request them, and a session holds its roles'
//! resources while it is on an agent.
//!
//! The leader does the accounting from the assigned sessions, so nothing is stored here.

use std::collections::BTreeMap;

use rekindle_protocol::network::Network;

use crate::limits;
use crate::printable::excerpt;
use crate::revision::roles::RoleSettings;

/// Amounts by name.
pub type Resources = BTreeMap<String, u32>;

/// Reads `NAME=COUNT`.
pub fn parse(text: &str) -> Result<(String, u32), String> {
    let (name, count) = text.split_once('=').ok_or("use NAME=COUNT, such as gpu=4")?;
    let count = count.parse().unwrap_or(0);
    check_amount(name, count).map(|()| (name.to_owned(), count))
}

pub(crate) fn check_amount(name: &str, count: u32) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let shown = excerpt(name, limits::NAME_BYTES);
    if !(1..=limits::NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_plain) {
        return Err(format!("`{shown}` is not a resource name: use 1 to 64 letters, digits, `-`, `_` or `.`"));
    }
    if count == 0 {
        return Err(format!("the amount of resource `{shown}` must be a whole number of at least 1"));
    }
    Ok(())
}

/// The total resources of all roles of a session with this network.
pub fn demand(roles: &[RoleSettings], network: &Network) -> Resources {
    let mut total = Resources::new();
    for role in roles.iter().filter(|role| !role.resources.is_empty()) {
        let members = network.family(&role.name).map_or(1, |family| family.members.len());
        let instances = u32::try_from(members).unwrap_or(u32::MAX).saturating_mul(role.replicas.unwrap_or(1).into());
        for (name, count) in &role.resources {
            let sum = total.entry(name.clone()).or_default();
            *sum = sum.saturating_add(count.saturating_mul(instances));
        }
    }
    total
}
