//! What an agent's lease and its end mean for the processes of its workers.

use std::fs;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use crate::harness::cluster::Cluster;
use crate::harness::stream::Site;
use crate::harness::support::{Running, finish, wait_for};

const DEPLOYMENT: &str =
    "protocol = \"stream.scr\"\nroles.A.command = [\"sh\", \"a.sh\"]\nroles.B.command = [\"sh\", \"b.sh\"]\n";
const IDLER: &str = "read start\nread never\n";

/// A session on the only agent, and the process of its role A.
fn running(site: Site) -> (Site, Running, Pid) {
    let agent = site.agent("east");
    site.start_session(&["--session", "s"]);
    let worker = site.worker("A", 0);
    (site, agent, worker)
}

/// The letter for the state of a process; `None` once it has exited.
fn state(process: Pid) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| *state != 'Z')
}

/// Whether a process is stopped by a signal, or frozen with its cgroup.
fn is_frozen(process: Pid) -> bool {
    let groups = fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let group = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let events = |root| fs::read_to_string(format!("{root}{group}/cgroup.events")).unwrap_or_default();
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
    state(process) == Some('T') || roots.into_iter().any(|root| events(root).contains("frozen 1"))
}

#[test]
fn workers_are_frozen_without_a_lease_and_resume_if_it_has_not_expired() {
    let (site, _agent, worker) = running(Site::on(Cluster::new(1).start(&[]), DEPLOYMENT, IDLER, IDLER));
    site.nodes[0].signal(Signal::SIGSTOP);
    wait_for("the worker to be frozen", || is_frozen(worker));
    // No other agent could take the session, so the leader does not expire the lease.
    site.nodes[0].signal(Signal::SIGCONT);
    wait_for("the worker to resume", || !is_frozen(worker));
    assert!(state(worker).is_some() && site.pids("A") == [worker]);
}

#[test]
fn a_dismissed_agent_kills_its_workers_and_starts_afresh() {
    let (site, _agent, worker) = running(Site::with(DEPLOYMENT, IDLER, IDLER));
    assert!(finish(&mut site.client(&["agent", "lost", "east", "--force", "--timeout", "60s"])).status.success());
    site.worker("A", 1);
    assert_eq!(state(worker), None, "the role runs twice");
}

#[test]
fn an_agent_whose_terminal_closes_leaves_nothing_behind() {
    let (site, mut agent, worker) = running(Site::with(DEPLOYMENT, IDLER, IDLER));
    let records = || fs::read_dir(site.path("east/workers")).expect("a directory").count();
    wait_for("the record of a worker", || records() > 0);
    agent.signal(Signal::SIGHUP);
    agent.ended();
    wait_for("the end of its worker", || state(worker).is_none());
    assert_eq!(records(), 0);
}
