//! Prints `rekindle protocol analyze` for a protocol that runs only as an app: the roles that each role's crash may roll back at worst.

use anyhow::Result;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::recovery_table::{RecoveryTable, Rows};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Network, Trigger, folded};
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
    /// The roles that its crash may roll back.
    rolls_back: Vec<&'a str>,
}

impl<'a> Role<'a> {
    fn of(id: RoleId, network: &'a Network, table: &RecoveryTable) -> Self {
        let role = &network.roles[id.index()];
        let affected = table.affected((*table.rows(id) != Rows::Alone).then_some((id, None)));
        let rolls_back = affected.into_iter().map(|other| network.role_name(other)).collect();
        let fallbacks = role.nodes.iter().flat_map(|node| &node.fallbacks);
        let counts =
            fallbacks.filter_map(|it| if let Trigger::Failure { count } = it.trigger { Some(count) } else { None });
        Role {
            role: &role.name,
            restarts: !role.may_crash,
            on_demand: role.on_demand,
            on_failure: counts.min(),
            rolls_back,
        }
    }

    fn effect(&self) -> String {
        let rollback = (!self.rolls_back.is_empty()).then(|| format!("may roll back {}", folded(&self.rolls_back)));
        if !self.restarts {
            let rollback = rollback.map_or_default(|text| format!(", and {text}"));
            return format!("stays down{rollback}; its peers take their `crash` branches");
        }
        let recovery = rollback.as_deref().unwrap_or("replays alone from its last checkpoint");
        let started = if self.on_demand { ", if it has started" } else { "" };
        let branch = self.on_failure.map(|count| format!("; failure {count} at its choice takes `on failure`"));
        format!("{recovery}{started}{}", branch.unwrap_or_default())
    }
}

pub(super) fn print(spec: &RevisionSpec, output: &Output) -> Result<()> {
    let network = &*spec.network;
    let table = RecoveryTable::analysed(network, &spec.policies);
    let roles: Vec<_> = network.role_ids().map(|id| Role::of(id, network, &table)).collect();
    let most = roles.iter().map(|role| role.rolls_back.len()).fold(1, usize::max);
    output.value(&Report { protocol: &network.name, runs_as: "app", roles }, |Report { protocol, roles, .. }| {
        let rows = roles
            .chunk_by(|one, next| one.effect() == next.effect())
            .map(|alike| vec![folded(&alike.iter().map(|role| role.role).collect::<Vec<_>>()), alike[0].effect()]);
        let table = tabulate(&["CRASH OF", "EFFECT"], rows);
        format!("{protocol} runs as an app: a crash restarts at most {most} of {} roles\n\n{table}", roles.len())
    })
}
