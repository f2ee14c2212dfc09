//! `rekindle-jepsen`: breaks a cluster of real processes on purpose and says whether it kept its promises.

use std::fmt::Display;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use rekindle_jepsen::faults::{self, Fault};
use rekindle_jepsen::load::relay::{self, Part};
use rekindle_jepsen::netns::upgrade::{self, Build};
use rekindle_jepsen::netns::{self, Layout, enter};
use rekindle_jepsen::run::{self, Options};
use rekindle_jepsen::schedule::{self, Planned};
use rekindle_jepsen::sim::nodes::{self, Play};
use rekindle_jepsen::sim::{self, Case, Outcome};
use rekindle_jepsen::verdict::Verdict;
use rekindle_jepsen::{compose, search};
use rekindle_statemachine::features::Level;

/// Exit status of a run that could not take place here; what automake and others take for "skipped".
const SKIPPED: u8 = 77;

/// Breaks a cluster of real processes on purpose, and says whether it kept its promises.
///
/// Exit status: 0 valid, 1 invalid, 3 unknown, 2 wrong usage, 77 skipped because it is not possible here.
#[derive(Parser)]
#[command(name = "rekindle-jepsen", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Nodes and agents in network namespaces of this machine; needs root
    Netns(Netns),
    /// The cluster of `docker/compose.yaml`; needs its image, and the ports 7101 to 7103
    Compose(Compose),
    /// Another build takes the place of the one that runs, process by process, and back, while clients and workers go on; needs root
    Upgrade(Upgrade),
    /// The state machine and agents in a simulated world, once for each seed
    Sim(Sim),
    /// One run of the simulation of real nodes, for the process that searches
    #[command(hide = true)]
    One(One),
    /// Print the schedule of a seed, as --schedule reads it
    Schedule {
        #[command(flatten)]
        what: What,
        /// How many nodes
        #[arg(long, default_value_t = 5)]
        nodes: usize,
    },
    /// A worker of the sessions that run meanwhile
    #[command(hide = true)]
    Worker(Part),
}

#[derive(Args)]
struct What {
    /// Decides which faults happen when, and to whom
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long clients and faults run
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Which faults, separated by commas; `all`, `none`
    #[arg(long, default_value = "all")]
    faults: String,
    /// A file with a schedule to repeat, instead of the seed's
    #[arg(long)]
    schedule: Option<PathBuf>,
}

#[derive(Args)]
struct Sim {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds; one is run with its story, and with fewer faults if it breaks something
    #[arg(long)]
    seeds: Option<u64>,
    /// For how long seeds are run, one after the other
    #[arg(long, value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Which kinds of faults, separated by commas; `all`, `none`
    #[arg(long, default_value = "all")]
    faults: String,
    /// Faults of the one seed that are left out, separated by commas
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["seeds", "duration"])]
    without: Vec<usize>,
    /// So many real nodes over simulated disks and networks, 3 to 9, instead of an ideal log with sessions
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=9))]
    nodes: Option<u8>,
    /// Threads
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
    mutant: Option<String>,
}

#[derive(Args)]
struct Upgrade {
    /// The binary of the build before; without one, nodes of this build speak one feature level less at first
    #[arg(long, env = "REKINDLE_PREVIOUS")]
    previous: Option<PathBuf>,
    /// Decides what clients and sessions do
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long clients and sessions go on at least
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    #[command(flatten)]
    cluster: Around,
    #[command(flatten)]
    load: Load,
}

#[derive(Args)]
struct Netns {
    #[command(flatten)]
    what: What,
    /// How many nodes
    #[arg(long, default_value_t = 5)]
    nodes: usize,
    #[command(flatten)]
    cluster: Around,
    #[command(flatten)]
    load: Load,
}

#[derive(Args)]
struct Compose {
    #[command(flatten)]
    what: What,
    /// How many nodes; the file has three
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=3))]
    nodes: u8,
    /// The cluster
    #[arg(long, default_value = "docker/compose.yaml")]
    file: PathBuf,
    #[command(flatten)]
    load: Load,
}

/// What a cluster in namespaces has besides nodes.
#[derive(Args)]
struct Around {
    /// How many agents
    #[arg(long, default_value_t = 2)]
    agents: usize,
    /// The binary under test; without it the one beside this program
    #[arg(long)]
    rekindle: Option<PathBuf>,
    /// A further argument for every node, such as --node-arg=--election-timeout=400ms on a busy machine
    #[arg(long, allow_hyphen_values = true)]
    node_arg: Vec<String>,
}

/// What goes on during a run.
#[derive(Args)]
struct Load {
    /// How many clients
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(2..))]
    clients: u32,
    /// How many sessions at a time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=200))]
    sessions: u8,
    /// Folder for history, logs, verdict and timeline
    #[arg(long, default_value = "target/jepsen")]
    out: PathBuf,
    /// How long everything may take to come back after the last fault
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    patience: Duration,
}

fn main() -> Result<ExitCode> {
    match Cli::parse().command {
        Command::Worker(part) => {
            relay::play_stdio(&part)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Schedule { what, nodes } => {
            say(&schedule::text(&plan(&what, &known(&what, nodes)?)?));
            Ok(ExitCode::SUCCESS)
        }
        Command::Sim(sim) => match sim.nodes {
            None => simulate(&sim, sim::kinds(), sim::planned, sim::run),
            Some(nodes) => {
                let play = Play { program: std::env::current_exe()?, nodes: nodes.into(), mutant: None };
                simulate(&sim, play.kinds(), |case| play.planned(case), |case, traced| play.run(case, traced))
            }
        },
        Command::One(one) => {
            let case = Case { seed: one.seed, without: one.without.into_iter().collect() };
            let told = nodes::one(&case, one.nodes, one.traced, one.mutant.as_deref());
            say(&told.map_err(anyhow::Error::msg)?);
            Ok(ExitCode::SUCCESS)
        }
        Command::Netns(Netns { what, nodes, cluster, load }) => {
            in_namespaces(|| Ok((options(&what, &known(&what, nodes)?, &load)?, layout(cluster, nodes)?)))
        }
        Command::Compose(compose) => in_containers(&compose),
        Command::Upgrade(upgrade) => in_namespaces(|| options_of_upgrade(upgrade)),
    }
}

/// Runs real processes in namespaces of their own.
fn in_namespaces(options: impl FnOnce() -> Result<(Options, Layout)>) -> Result<ExitCode> {
    if let Some(obstacle) = enter::obstacle().filter(|_| !enter::is_inside()) {
        complain(&format!("skipped: {obstacle}"));
        return Ok(ExitCode::from(SKIPPED));
    }
    // Whatever is wrong with the arguments is said before anything is made.
    let (options, layout) = options()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let code = if enter::is_inside() {
        runtime.block_on(netns::run(&options, &layout)).map(|verdict| pronounce(&verdict))
    } else {
        runtime.block_on(enter::go_inside(std::env::args_os().skip(1)))
    };
    // Reading standard input cannot be interrupted.
    runtime.shutdown_background();
    code
}

fn in_containers(Compose { what, file, load, .. }: &Compose) -> Result<ExitCode> {
    if let Some(obstacle) = compose::obstacle() {
        complain(&format!("skipped: {obstacle}"));
        return Ok(ExitCode::from(SKIPPED));
    }
    let named = faults::parse(&what.faults).map_err(anyhow::Error::msg)?;
    let options = options(what, if what.faults == "all" { &compose::FAULTS } else { &named }, load)?;
    for Planned { fault, .. } in &options.plan {
        ensure!(compose::FAULTS.contains(fault), "`{fault}` is not for containers: `netns` has it");
    }
    Ok(pronounce(&tokio::runtime::Runtime::new()?.block_on(compose::run(&options, file))?))
}

fn pronounce(verdict: &Verdict) -> ExitCode {
    say(&verdict.text());
    run::exit_code(verdict)
}

fn simulate<C>(
    wanted: &Sim,
    known: Vec<String>,
    planned: impl Fn(&Case) -> Vec<(usize, String)> + Sync,
    play: impl Fn(&Case, bool) -> Outcome<C> + Sync,
) -> Result<ExitCode>
where
    C: Default + Send + Display + for<'a> AddAssign<&'a C>,
{
    let kinds = search::Kinds::read(&wanted.faults, known).map_err(anyhow::Error::msg)?;
    let narrow = |case: &Case| kinds.narrow(case, planned(case));
    let seeds = wanted.seeds.unwrap_or(if wanted.duration.is_some() { u64::MAX } else { 1 });
    if seeds == 1 {
        let case = narrow(&Case { seed: wanted.seed, without: wanted.without.iter().copied().collect() });
        let holds = play(&case, false).violation.is_none();
        say(&search::tell_with(play, &case));
        return Ok(ExitCode::from(u8::from(!holds)));
    }
    let within = wanted.duration.unwrap_or(Duration::MAX);
    let found =
        search::search_with(|case, traced| play(&narrow(case), traced), wanted.seed, seeds, wanted.threads, within);
    say(&format!("{} seeds in {:.1?}: {}\n", found.seeds, found.took, found.coverage));
    let Some((seed, first)) = found.failed else { return Ok(ExitCode::SUCCESS) };
    say(&format!("seed {seed} broke {}: {}\n", first.invariant, first.what));
    say(&search::tell_with(play, &narrow(&Case::from(seed))));
    Ok(ExitCode::FAILURE)
}

/// The faults of the list that make sense with so many nodes.
fn known(what: &What, nodes: usize) -> Result<Vec<Fault>> {
    let faults = faults::parse(&what.faults).map_err(anyhow::Error::msg)?;
    if what.faults == "all" {
        let mut possible: Vec<Fault> = faults.into_iter().filter(|fault| fault.nodes() <= nodes).collect();
        possible.retain(|fault| {
            let lacks = enter::lacks(*fault);
            // Said once, by the process outside.
            if let Some(what) = lacks.filter(|_| !enter::is_inside()) {
                complain(&format!("left out: {fault}, for it needs {what}"));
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

/// A run with these faults, or with those of the schedule that is named.
fn options(what: &What, faults: &[Fault], load: &Load) -> Result<Options> {
    Ok(Options { plan: plan(what, faults)?, ..calm(what.seed, what.duration, load)? })
}

fn plan(what: &What, faults: &[Fault]) -> Result<Vec<Planned>> {
    if let Some(file) = &what.schedule {
        let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        return schedule::read(&text).map_err(anyhow::Error::msg);
    }
    let (plan, seconds) = (schedule::plan(what.seed, what.duration, faults), what.duration.as_secs());
    ensure!(faults.is_empty() || !plan.is_empty(), "no fault fits into {seconds} s: use a longer --duration");
    Ok(plan)
}

/// A run without faults.
fn calm(seed: u64, duration: Duration, load: &Load) -> Result<Options> {
    std::fs::create_dir_all(&load.out).with_context(|| format!("cannot make {}", load.out.display()))?;
    let (clients, sessions, out, patience) =
        (load.clients, load.sessions.into(), load.out.canonicalize()?, load.patience);
    Ok(Options { seed, duration, plan: Vec::new(), clients, sessions, out, patience, unnoticed: false })
}

fn layout(cluster: Around, nodes: usize) -> Result<Layout> {
    ensure!((3..=9).contains(&nodes), "--nodes is 3 to 9: fewer cannot lose one");
    ensure!((1..=20).contains(&cluster.agents), "--agents is 1 to 20");
    let beside = std::env::current_exe()?.with_file_name("rekindle");
    let rekindle = program(&cluster.rekindle.unwrap_or(beside))?;
    Ok(Layout { nodes, agents: cluster.agents, rekindle, node_args: cluster.node_arg, upgrade: None })
}

fn program(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| format!("no binary at {}: build it with `cargo build --bins`", path.display()))
}

fn options_of_upgrade(upgrade: Upgrade) -> Result<(Options, Layout)> {
    ensure!(upgrade.cluster.agents >= 2, "--agents is 2 to 20: the roles of one that ends need another one");
    let around = layout(upgrade.cluster, upgrade.nodes)?;
    let build = |name, program: &Path, node_args| Build { name, program: program.to_owned(), node_args };
    let from = if let Some(previous) = upgrade.previous {
        build("previous", &program(&previous)?, Vec::new())
    } else {
        if !enter::is_inside() {
            complain(
                "skipped: what the build before does (no --previous, no REKINDLE_PREVIOUS); nodes of this build speak one feature level \
                 less instead",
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
