//! Implements `rekindle agent`: `start` runs an agent in this process, and the other subcommands list, show, cordon or drain the cluster's
//! agents, or declare one lost.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use rekindle_agent::{Agent as Supervisor, AgentConfig};
use rekindle_console::terminal::output::{Output, shown, tabulate};
use rekindle_console::terminal::stderr_log::say;
use rekindle_console::views::agent::Row;
use rekindle_local::workers;
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::namespace_label;
use rekindle_model::ids::AgentId;
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_telemetry::agent_metrics::Counters;
use rekindle_telemetry::monitoring;
use serde::Serialize;
use serde_json::json;

use super::config;
use crate::args::settings::Setting;
use crate::args::{Agent, AgentStart, Global};
use crate::commands::{Interrupts, block_on, block_on_agent, client};

pub(crate) fn run(agent: Agent, settings: &[Setting], global: &Global, output: &Output) -> Result<ExitCode> {
    match agent {
        Agent::Start(start) => return run_agent(start, global),
        Agent::Config(_) => config::show(settings, output)?,
        Agent::List { stale } => list(stale, global, output)?,
        Agent::Show { name, stale } => show(&name, stale, global, output)?,
        Agent::Cordon { name } => assign(&name, Duty::Cordoned, false, global, output)?,
        Agent::Uncordon { name } => assign(&name, Duty::Open, false, global, output)?,
        Agent::Drain { name, wait } => assign(&name, Duty::Draining, wait, global, output)?,
        Agent::Lost { name, force } => mark_lost(&name, force, global, output)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn list(stale: bool, global: &Global, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct List {
        agents: Vec<Row>,
    }
    let request = v1::GetStatusRequest { stale, ..Default::default() };
    let status = block_on(async { Ok(client(global)?.get_status(request).await?) })?;
    let list = List { agents: status.agents.into_iter().map(Row::try_from).collect::<Result<_, _>>()? };
    output.value(&list, |list| if list.agents.is_empty() { "no agents".to_owned() } else { table(&list.agents) })
}

fn show(agent: &str, stale: bool, global: &Global, output: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct AgentView {
        #[serde(flatten)]
        agent: Row,
        runs: Vec<Run>,
    }
    #[derive(Serialize)]
    struct Run {
        session: String,
        role: String,
        /// Why the role is blocked; empty if it can continue.
        waiting: String,
    }
    let details = block_on(async { Ok(client(global)?.get_agent(agent, stale).await?) })?;
    let run = |v1::AgentRole { session, role, waiting }| Run { session, role, waiting };
    let runs = details.roles.into_iter().map(run).collect();
    let shown = AgentView { agent: Row::try_from(details.agent.unwrap_or_default())?, runs };
    output.value(&shown, |AgentView { agent, runs }| {
        let rows = runs.iter().map(|run| {
            let Run { session, role, waiting } = run;
            vec![session.clone(), role.clone(), waiting.clone()]
        });
        let runs = tabulate(&["SESSION", "ROLE", "WAITS FOR"], rows);
        format!("{}\n\n{runs}", table(std::slice::from_ref(agent)))
    })
}

pub(crate) fn table(agents: &[Row]) -> String {
    let rows = agents.iter().map(|agent| {
        let live = if agent.live { "yes" } else { "no" };
        let Row { agent, address, roles, workers, duty, labels, .. } = agent;
        let roles = roles.to_string();
        vec![
            agent.clone(),
            address.clone(),
            live.to_owned(),
            roles,
            (*duty).to_owned(),
            workers.to_string(),
            labels.join(" "),
        ]
    });
    tabulate(&["AGENT", "ADDRESS", "LIVE", "ROLES", "DUTY", "ATTACHED WORKERS", "LABELS"], rows)
}

fn assign(agent: &str, duty: Duty, waits: bool, global: &Global, output: &Output) -> Result<()> {
    block_on(async {
        let client = client(global)?;
        let there = agents(&client).await?;
        if duty == Duty::Draining && !there.iter().any(|known| known.id == agent) {
            bail!("there is no agent `{}`{}", shown(agent), hint(&there));
        }
        let request = v1::CordonAgentRequest { agent: agent.to_owned(), duty: duty.to_wire(), ..Default::default() };
        client.cordon_agent(request).await?;
        if waits {
            await_drained(&client, agent).await?;
        }
        output.value(&json!({"agent": agent, "duty": duty.word()}), |_| match duty {
            Duty::Open => format!("agent {agent} accepts roles"),
            Duty::Cordoned => format!("agent {agent} accepts no new roles"),
            Duty::Draining if waits => format!("agent {agent} is drained"),
            Duty::Draining => format!("agent {agent} is draining; `agent list` shows how many roles are left"),
        })
    })
}

/// The roles that a drain names at a time.
const MAX_LISTED: usize = 10;

/// Waits until no role is left, and names the remaining ones at intervals.
async fn await_drained(client: &Client, agent: &str) -> Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(250);
    const POLLS_PER_REPORT: u64 = 40;
    for poll in 0_u64.. {
        let details = client.get_agent(agent, false).await?;
        if details.roles.is_empty() {
            break;
        }
        if Row::try_from(details.agent.unwrap_or_default())?.duty != Duty::Draining.word() {
            bail!("the drain of agent `{}` was called off while it still had roles", shown(agent));
        }
        if poll.is_multiple_of(POLLS_PER_REPORT) {
            report_remaining(agent, &details.roles);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn report_remaining(agent: &str, roles: &[v1::AgentRole]) {
    for v1::AgentRole { session, role, waiting } in roles.iter().take(MAX_LISTED) {
        let reason = if waiting.is_empty() { "is moving".to_owned() } else { format!("waits for {waiting}") };
        say(&shown(&format!("waiting for session {session}: role {role} {reason}")));
    }
    if roles.len() > MAX_LISTED {
        say(&shown(&format!("waiting for {} more roles; `agent show {agent}` lists all", roles.len() - MAX_LISTED)));
    }
}

async fn agents(client: &Client) -> Result<Vec<v1::Agent>> {
    Ok(client.get_status(v1::GetStatusRequest::default()).await?.agents)
}

fn hint(agents: &[v1::Agent]) -> String {
    let names: Vec<String> = agents.iter().map(|agent| shown(&agent.id)).collect();
    if names.is_empty() { String::new() } else { format!("\nhint: there are {}", names.join(", ")) }
}

fn mark_lost(agent: &str, force: bool, global: &Global, output: &Output) -> Result<()> {
    block_on(async {
        let client = client(global)?;
        if !force && agents(&client).await?.iter().any(|known| known.id == agent && known.live) {
            bail!(
                "agent `{}` is alive: declaring it lost kills its workers and discards the data on its disk\n\
                 hint: `agent drain` moves its roles to other agents; --force declares it lost anyway",
                shown(agent)
            );
        }
        let request = v1::LoseAgentRequest { agent: agent.to_owned(), ..Default::default() };
        client.lose_agent(request).await?;
        output.value(&json!({"agent": agent, "lost": true}), |_| format!("agent {agent} is declared lost"))
    })
}

fn run_agent(start: AgentStart, global: &Global) -> Result<ExitCode> {
    rekindle_net::encryption::load()?;
    let listener = rekindle_net::server::bind(start.listen, "")?;
    rekindle_os::priority::raise_session();
    let mut config = AgentConfig::new(AgentId(start.name), global.endpoints.clone(), workers::keeper());
    (config.secret, config.transport) = start.trust.settle(global, listener.local_addr()?)?;
    config.connections = start.trust.connections(listener.local_addr()?, config.secret.as_ref(), &config.transport);
    config.data_dir = start.data_dir;
    config.blobs = start.blobs;
    config.limits = start.limits.resolve();
    config.labels = start.labels;
    config.labels.extend(start.namespaces.iter().map(|namespace| namespace_label(namespace)));
    config.resources = Some(start.resources.into_iter().collect());
    config.log = workers::log();
    let monitor = monitoring::listen(start.monitoring.metrics)?;
    let counters = Counters::default();
    let counted = counters.clone();
    config.hook = Arc::new(move |event| counted.count(event));
    let address = match start.advertise {
        Some(address) => address,
        None => listener.local_addr()?.to_string(),
    };
    block_on_agent(async {
        let mut interrupts = Interrupts::new()?;
        let transport = config.transport.clone();
        let agent = Supervisor::start(config, listener, address.clone()).await?;
        tracing::info!(address, "agent is up");
        monitoring::serve(monitor, counters.clone(), transport)?;
        tokio::select! {
            never = counters.follow(&agent), if start.monitoring.metrics.is_some() => match never {},
            signal = interrupts.next() => {
                tracing::info!(signal, "agent is shutting down: moving its roles where possible");
                tokio::select! {
                    () = agent.drain(start.drain) => {}
                    // A second signal skips the drain.
                    _ = interrupts.next() => {}
                }
                agent.shutdown_or_kill(async { _ = interrupts.next().await }).await;
                tracing::info!(signal, "agent is exiting");
                Ok(ExitCode::SUCCESS)
            }
            () = agent.wait() => match agent.failed() {
                Some(error) => Err(error.into()),
                None => bail!("the agent cannot continue; see its log for the cause"),
            },
        }
    })
}
