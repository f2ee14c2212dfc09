//! The analysis of a protocol that runs only as an app, where a crash rolls back no other role.

use anyhow::Result;
use rekindle_console::terminal::output::{Output, columns};
use rekindle_protocol::network::{Network, Participant, Trigger, folded};
use serde::Serialize;

#[derive(Serialize)]
struct Report<'a> {
    protocol: &'a str,
    runs_as: &'static str,
    roles: Vec<Role<'a>>,
}

#[derive(Serialize)]
struct Role<'a> {
    role: &'a str,
    /// False if the role stays down after a crash, and its peers take their `crash` branches.
    restarts: bool,
    on_demand: bool,
    /// The fewest failures after which the runtime takes one of the role's `on failure` branches.
    on_failure: Option<u32>,
}

impl<'a> Role<'a> {
    fn of(role: &'a Participant) -> Self {
        let fallbacks = role.nodes.iter().flat_map(|node| &node.fallbacks);
        let counts =
            fallbacks.filter_map(|it| if let Trigger::Failure { count } = it.trigger { Some(count) } else { None });
        Role { role: &role.name, restarts: !role.may_crash, on_demand: role.on_demand, on_failure: counts.min() }
    }

    fn effect(&self) -> String {
        if !self.restarts {
            return "stays down; its peers take their `crash` branches".to_owned();
        }
        let started = if self.on_demand { ", if it has started" } else { "" };
        let branch = self.on_failure.map(|count| format!("; failure {count} at its choice takes `on failure`"));
        format!("replays alone from its last checkpoint{started}{}", branch.unwrap_or_default())
    }
}

pub(super) fn print(network: &Network, output: &Output) -> Result<()> {
    let roles = network.roles.iter().map(Role::of).collect();
    output.value(&Report { protocol: &network.name, runs_as: "app", roles }, |Report { protocol, roles, .. }| {
        let rows = roles
            .chunk_by(|one, next| one.effect() == next.effect())
            .map(|alike| vec![folded(&alike.iter().map(|role| role.role).collect::<Vec<_>>()), alike[0].effect()]);
        let table: Vec<_> = std::iter::once(vec!["CRASH OF".to_owned(), "EFFECT".to_owned()]).chain(rows).collect();
        format!("{protocol} runs as an app: a crash restarts at most 1 of {} roles\n\n{}", roles.len(), columns(&table))
    })
}
