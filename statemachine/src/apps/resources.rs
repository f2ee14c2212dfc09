//! Counted resources, such as GPUs. Agents declare them, roles request them, and a session holds its roles' resources while it is on an
//! agent.
//!
//! The leader does the accounting from the assigned sessions, so nothing is stored here.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::network::Network;

use super::command::Refusal;
use super::limits;
use super::revision::RevisionSpec;
use super::roles::{Hosting, RoleSettings};
use crate::labels;
use crate::printable::excerpt;

/// Amounts by name.
pub type Resources = BTreeMap<String, u32>;

/// Reads `NAME=COUNT`.
pub fn parse(text: &str) -> Result<(String, u32), String> {
    let (name, count) = text.split_once('=').ok_or("use NAME=COUNT, such as gpu=4")?;
    let count = count.parse().unwrap_or(0);
    check_amount(name, count).map(|()| (name.to_owned(), count))
}

fn check_amount(name: &str, count: u32) -> Result<(), String> {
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

pub(super) fn check(role: &RoleSettings) -> Result<(), Refusal> {
    role.resources.iter().try_for_each(|(name, count)| check_amount(name, *count)).map_err(Refusal::Invalid)?;
    if let Some(error) = role.labels.iter().find_map(|label| labels::check(label).err()) {
        return Err(Refusal::Invalid(format!("role `{}` has an invalid label: {error}", role.name)));
    }
    if !role.resources.is_empty() && (role.hosting != Hosting::Process || role.standby > 0) {
        return Err(Refusal::Invalid(format!(
            "role `{}` requests resources, so each instance needs a process of its own\nhint: do not combine `resources` with `standby` \
             or an external role",
            role.name
        )));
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

/// Why a session has no agent yet.
pub(super) fn waiting_reason(spec: &RevisionSpec, network: &Network) -> String {
    let amounts: Vec<_> = demand(&spec.roles, network).iter().map(|(name, count)| format!("{name}={count}")).collect();
    let labels: BTreeSet<&str> = spec.roles.iter().flat_map(|role| &role.labels).map(String::as_str).collect();
    let (agents, labels) = (if spec.spread.is_some() { "agents" } else { "one agent" }, Vec::from_iter(labels));
    let (amounts, labels) = (amounts.join(" and "), labels.join(", "));
    match (amounts.is_empty(), labels.is_empty()) {
        (true, true) => "waiting for an agent with free capacity".to_owned(),
        (true, false) => format!("waiting for {agents} labelled {labels}; agents declare labels with `--label`"),
        (false, true) => {
            format!("waiting for {agents} with {amounts} free; agents declare resources with `--resource`")
        }
        (false, false) => format!("waiting for {agents} labelled {labels}, with {amounts} free"),
    }
}
