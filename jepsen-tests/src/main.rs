//! `rekindle-jepsen`: injects faults into a cluster of real processes and checks that its guarantees hold.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use rekindle_jepsen::faults::{self, Fault};
use rekindle_jepsen::load::apps;
use rekindle_jepsen::netns::upgrade::{self, Build};
use rekindle_jepsen::netns::{self, Layout, attached, enter};
use rekindle_jepsen::run::{self, Options};
use rekindle_jepsen::schedule::{self, PlannedFault};
use rekindle_jepsen::sim::{self, Case, CaseRunner, Workload};
use rekindle_jepsen::verdict::Verdict;
use rekindle_jepsen::{compose, search};
use rekindle_model::cluster::features::Level;

/// The exit status if this machine cannot perform the run; automake and other tools treat it as "skipped".
const EXIT_SKIPPED: u8 = 77;

/// Injects faults into a Rekindle cluster and checks that its guarantees hold.
///
/// Exit status: 0 valid, 1 invalid, 3 unknown, 2 usage error, 75 the machine's disk stalled (retry), 77 skipped because
/// this machine lacks a requirement.
#[derive(Parser)]
#[command(name = "rekindle-jepsen", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Test nodes and agents in network namespaces on this machine; needs root
    Netns(Netns),
    /// Test the cluster of `docker/compose.yaml`; needs its image and the ports 7101 to 7103
    Compose(Compose),
    /// Test a rolling upgrade and a rollback under load; needs root
    Upgrade(Upgrade),
    /// Run the deterministic simulation of the nodes, once per seed
    Sim(Sim),
    /// Run one case of the simulation; started by `sim`
    #[command(hide = true)]
    One(One),
    /// Print the fault schedule of a seed, in the format of --schedule
    Schedule {
        #[command(flatten)]
        what: ScheduleArgs,
        /// Number of nodes
        #[arg(long, default_value_t = 5)]
        nodes: usize,
    },
    /// Run a worker of the test apps
    #[command(hide = true)]
    AppWorker {
        #[arg(long)]
        nondeterministic: bool,
    },
}

#[derive(Args)]
struct ScheduleArgs {
    /// Seed that determines the faults, their times and their targets
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long clients and faults run
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Comma-separated faults to inject, or `all` or `none`
    #[arg(long, default_value = "all")]
    faults: String,
    /// Schedule file to replay instead of the seed's schedule
    #[arg(long)]
    schedule: Option<PathBuf>,
}

#[derive(Args)]
struct Sim {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds; a single seed prints its trace, and is shrunk to fewer faults if it fails
    #[arg(long)]
    seeds: Option<u64>,
    /// Run consecutive seeds for this long
    #[arg(long, value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Comma-separated kinds of faults to inject, or `all` or `none`
    #[arg(long, default_value = "all")]
    faults: String,
    /// Comma-separated numbers of the faults to omit from a single seed
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["seeds", "duration"])]
    without: Vec<usize>,
    /// Number of nodes, from 3 to 9
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: u8,
    /// Also run orders, with the agents' real engine and model workers
    #[arg(long)]
    orders: bool,
    /// Instead of the usual faults, check timers and schedules against true time through outages and wrong clocks
    #[arg(long, conflicts_with = "orders")]
    clocks: bool,
    /// Number of threads
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

#[derive(Args)]
struct One {
    #[arg(long)]
    nodes: usize,
    #[arg(long)]
    seed: u64,
    #[arg(long, value_delimiter = ',')]
    without: Vec<usize>,
    #[arg(long)]
    traced: bool,
    #[arg(long)]
    orders: bool,
    #[arg(long)]
    clocks: bool,
    #[arg(long)]
    mutant: Option<String>,
}

#[derive(Args)]
struct Upgrade {
    /// Binary of the previous build; by default, this build starts at the previous feature level
    #[arg(long, env = "REKINDLE_PREVIOUS")]
    previous: Option<PathBuf>,
    /// Seed that determines the workload of clients and sessions
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minimum duration of the workload
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    load: Load,
}

#[derive(Args)]
struct Netns {
    #[command(flatten)]
    what: ScheduleArgs,
    /// Number of nodes
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    /// Number of attached Python workers, and of their concurrent sessions; by default 2, if Python has grpcio
    #[arg(long, value_parser = clap::value_parser!(u8).range(..=20))]
    attached: Option<u8>,
    /// Let clients and attached workers reach the cluster only through one TCP load balancer
    #[arg(long)]
    proxy: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    load: Load,
}

#[derive(Args)]
struct Compose {
    #[command(flatten)]
    what: ScheduleArgs,
    /// Number of nodes; the Compose file defines three
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=3))]
    nodes: u8,
    /// Compose file that defines the cluster
    #[arg(long, default_value = "docker/compose.yaml")]
    file: PathBuf,
    #[command(flatten)]
    load: Load,
}

/// What a cluster in namespaces has besides nodes.
#[derive(Args)]
struct ClusterArgs {
    /// Number of agents
    #[arg(long, default_value_t = 2)]
    agents: usize,
    /// Binary under test; by default, `rekindle` in the directory of this executable
    #[arg(long)]
    rekindle: Option<PathBuf>,
    /// Extra argument for every node, such as --node-arg=--election-timeout=400ms on a busy machine
    #[arg(long, allow_hyphen_values = true)]
    node_arg: Vec<String>,
}

/// What goes on during a run.
#[derive(Args)]
struct Load {
    /// Number of clients
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    clients: u32,
    /// Number of concurrent relay sessions
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=200))]
    sessions: u8,
    /// Number of concurrent orders, not counting their children
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=200))]
    orders: u8,
    /// Directory for the history, logs, verdict and timeline
    #[arg(long, default_value = "target/jepsen")]
    out: PathBuf,
    /// Time allowed for recovery after the last fault
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    patience: Duration,
}

fn main() -> Result<ExitCode> {
    match Cli::parse().command {
        Command::AppWorker { nondeterministic } => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(apps::worker::work(nondeterministic)))
        }
        Command::Schedule { what, nodes } => {
            say(&schedule::text(&plan(&what, &known(&what, nodes)?)?));
            Ok(ExitCode::SUCCESS)
        }
        Command::Sim(wanted) => simulate(&wanted),
        Command::One(one) => {
            let case = Case { seed: one.seed, without: one.without.into_iter().collect() };
            let told = sim::one(
                &case,
                (one.nodes, Workload::from_flags(one.orders, one.clocks)),
                one.traced,
                one.mutant.as_deref(),
            );
            say(&told.map_err(anyhow::Error::msg)?);
            Ok(ExitCode::SUCCESS)
        }
        Command::Netns(netns) => in_namespaces(|| options_of_netns(netns)),
        Command::Compose(compose) => in_containers(&compose),
        Command::Upgrade(upgrade) => in_namespaces(|| options_of_upgrade(upgrade)),
    }
}

/// Runs real processes in namespaces of their own.
fn in_namespaces(options: impl FnOnce() -> Result<(Options, Layout)>) -> Result<ExitCode> {
    if let Some(obstacle) = enter::obstacle().filter(|_| !enter::is_inside()) {
        complain(&format!("skipped: {obstacle}"));
        return Ok(ExitCode::from(EXIT_SKIPPED));
    }
    // Report invalid arguments before creating anything.
    let (options, layout) = options()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let code = if enter::is_inside() {
        runtime.block_on(netns::run(&options, &layout)).map(|verdict| pronounce(&verdict))
    } else {
        runtime.block_on(enter::go_inside(std::env::args_os().skip(1)))
    };
    // Do not wait for the task that reads standard input, because that read cannot be interrupted.
    runtime.shutdown_background();
    code
}

fn in_containers(Compose { what, file, load, .. }: &Compose) -> Result<ExitCode> {
    if let Some(obstacle) = compose::obstacle() {
        complain(&format!("skipped: {obstacle}"));
        return Ok(ExitCode::from(EXIT_SKIPPED));
    }
    let named = faults::parse(&what.faults).map_err(anyhow::Error::msg)?;
    let options = options(what, if what.faults == "all" { &compose::FAULTS } else { &named }, load)?;
    for PlannedFault { fault, .. } in &options.plan {
        ensure!(compose::FAULTS.contains(fault), "`{fault}` is not supported in containers: use `netns`");
    }
    Ok(pronounce(&tokio::runtime::Runtime::new()?.block_on(compose::run(&options, file))?))
}

fn pronounce(verdict: &Verdict) -> ExitCode {
    say(&verdict.text());
    run::exit_code(verdict)
}

fn simulate(wanted: &Sim) -> Result<ExitCode> {
    let runner = CaseRunner {
        program: std::env::current_exe()?,
        nodes: wanted.nodes.into(),
        workload: Workload::from_flags(wanted.orders, wanted.clocks),
        mutant: None,
    };
    let kinds = search::FaultFilter::read(&wanted.faults, runner.kinds()).map_err(anyhow::Error::msg)?;
    let narrow = |case: &Case| kinds.narrow(case, runner.planned(case));
    let seeds = wanted.seeds.unwrap_or(if wanted.duration.is_some() { u64::MAX } else { 1 });
    if seeds == 1 {
        let case = narrow(&Case { seed: wanted.seed, without: wanted.without.iter().copied().collect() });
        let holds = runner.run(&case, false).violation.is_none();
        say(&search::tell(&runner, &case));
        return Ok(ExitCode::from(u8::from(!holds)));
    }
    let within = wanted.duration.unwrap_or(Duration::MAX);
    let found = search::search(|case| runner.run(&narrow(case), false), wanted.seed, seeds, wanted.threads, within);
    say(&format!("{} seeds in {:.1?}: {}\n", found.seeds, found.took, found.coverage));
    let Some((seed, first)) = found.failed else { return Ok(ExitCode::SUCCESS) };
    say(&format!("seed {seed} violated {}: {}\n", first.invariant, first.what));
    say(&search::tell(&runner, &narrow(&Case::from(seed))));
    Ok(ExitCode::FAILURE)
}

/// The listed faults that are possible with this many nodes.
fn known(what: &ScheduleArgs, nodes: usize) -> Result<Vec<Fault>> {
    let faults = faults::parse(&what.faults).map_err(anyhow::Error::msg)?;
    if what.faults == "all" {
        let mut possible: Vec<Fault> = faults.into_iter().filter(|fault| fault.nodes() <= nodes).collect();
        possible.retain(|fault| {
            let lacks = enter::lacks(*fault);
            // Warn only once, in the outer process.
            if let Some(what) = lacks.filter(|_| !enter::is_inside()) {
                complain(&format!("omitting the fault {fault}: it needs {what}"));
            }
            lacks.is_none()
        });
        return Ok(possible);
    }
    for fault in &faults {
        ensure!(fault.nodes() <= nodes, "`{fault}` needs {} nodes: add --nodes {0}", fault.nodes());
    }
    Ok(faults)
}

/// The options for a run with these faults, or with the faults in the `--schedule` file.
fn options(what: &ScheduleArgs, faults: &[Fault], load: &Load) -> Result<Options> {
    Ok(Options { plan: plan(what, faults)?, ..calm(what.seed, what.duration, load)? })
}

fn plan(what: &ScheduleArgs, faults: &[Fault]) -> Result<Vec<PlannedFault>> {
    if let Some(file) = &what.schedule {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        return schedule::read(&text).map_err(anyhow::Error::msg);
    }
    let (plan, seconds) = (schedule::plan(what.seed, what.duration, faults), what.duration.as_secs());
    ensure!(faults.is_empty() || !plan.is_empty(), "no fault fits into {seconds} s: use a longer --duration");
    Ok(plan)
}

/// The options for a run without faults.
fn calm(seed: u64, duration: Duration, load: &Load) -> Result<Options> {
    std::fs::create_dir_all(&load.out).with_context(|| format!("cannot create {}", load.out.display()))?;
    let (clients, sessions, out, patience) =
        (load.clients, load.sessions.into(), load.out.canonicalize()?, load.patience);
    let orders = load.orders.into();
    Ok(Options {
        seed,
        duration,
        plan: Vec::new(),
        clients,
        sessions,
        orders,
        attached: 0,
        out,
        patience,
        unnoticed: false,
    })
}

fn layout(cluster: ClusterArgs, nodes: usize) -> Result<Layout> {
    ensure!((3..=9).contains(&nodes), "--nodes must be 3 to 9: a smaller cluster cannot tolerate a node failure");
    ensure!((1..=20).contains(&cluster.agents), "--agents must be 1 to 20");
    let beside = std::env::current_exe()?.with_file_name("rekindle");
    let rekindle = program(&cluster.rekindle.unwrap_or(beside))?;
    Ok(Layout {
        nodes,
        agents: cluster.agents,
        rekindle,
        node_args: cluster.node_arg,
        is_proxied: false,
        upgrade: None,
    })
}

fn program(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("no binary at {}: build it with `cargo build --bins`", path.display()))
}

fn options_of_netns(Netns { what, nodes, attached, proxy, cluster, load }: Netns) -> Result<(Options, Layout)> {
    let mut faults = known(&what, nodes)?;
    let layout = Layout { is_proxied: proxy, ..layout(cluster, nodes)? };
    let attached = attached_workers(attached)?;
    if attached == 0 && what.faults == "all" {
        faults.retain(|fault| !fault.hits_attached());
    }
    let options = Options { attached, ..options(&what, &faults, &load)? };
    for PlannedFault { fault, .. } in &options.plan {
        let needs_workers = fault.hits_attached() || *fault == Fault::ServiceOutage;
        ensure!(attached > 0 || !needs_workers, "`{fault}` needs attached workers: use --attached 2");
    }
    Ok((options, layout))
}

/// Only the default number yields to a machine that cannot run them.
fn attached_workers(wanted: Option<u8>) -> Result<usize> {
    let count = wanted.unwrap_or(2);
    if count > 0
        && let Some(obstacle) = attached::obstacle()
    {
        ensure!(wanted.is_none(), "cannot run attached workers: {obstacle}");
        if !enter::is_inside() {
            complain(&format!("omitting the attached workers: {obstacle}"));
        }
        return Ok(0);
    }
    Ok(count.into())
}

fn options_of_upgrade(upgrade: Upgrade) -> Result<(Options, Layout)> {
    ensure!(
        upgrade.cluster.agents >= 2,
        "--agents must be 2 to 20: the roles of a drained agent move to another agent"
    );
    let around = layout(upgrade.cluster, upgrade.nodes)?;
    let build = |name, program: &Path, node_args| Build { name, program: program.to_owned(), node_args };
    let from = if let Some(previous) = upgrade.previous {
        build("previous", &program(&previous)?, Vec::new())
    } else {
        if !enter::is_inside() {
            complain(
                "skipped: testing the previous build (neither --previous nor REKINDLE_PREVIOUS is set); using \
                 this build at the previous feature level instead",
            );
        }
        let level = Level::HIGHEST.0 - 1;
        build("held", &around.rekindle, vec![format!("--highest-level={level}")])
    };
    let upgraded = upgrade::Upgrade { from, to: build("new", &around.rekindle, Vec::new()) };
    let options = Options { unnoticed: true, ..calm(upgrade.seed, upgrade.duration, &upgrade.load)? };
    Ok((options, Layout { upgrade: Some(upgraded), ..around }))
}

#[allow(clippy::print_stdout, reason = "what a run comes to is this program's data")]
fn say(text: &str) {
    print!("{text}");
}

#[allow(clippy::print_stderr, reason = "talk goes to standard error")]
fn complain(text: &str) {
    eprintln!("{text}");
}
