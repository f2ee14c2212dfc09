//! Tests of the keeper with real processes. This test binary doubles as the keeper: see [`is_the_keeper`].

mod hosts;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use rekindle_keeper::Connection;
use rekindle_keeper::messages::{End, Event, Limits, Order, Program, since_boot};
use rekindle_keeper::process_tree::Process;

#[test]
#[ignore = "it is the keeper of the other tests"]
fn is_the_keeper() {
    rekindle_keeper::run().expect("a keeper");
}

fn keeper() -> Connection {
    keeper_under(&[])
}

/// Starts a keeper through a wrapper command.
fn keeper_under(command: &[&str]) -> Connection {
    let me = std::env::current_exe().expect("this program");
    let arguments = ["is_the_keeper", "--exact", "--ignored", "--nocapture"].map(Into::into);
    let command: Vec<_> = command.iter().map(Into::into).chain([me.into()]).chain(arguments).collect();
    Connection::start(&command, None, &[]).expect("a keeper")
}

/// Starts a keeper that cannot create cgroups, as in most containers. A user who may not hide them usually cannot
/// create them anyway.
fn keeper_without_groups() -> Connection {
    let hide = ["unshare", "--mount", "sh", "-c", "umount --lazy /sys/fs/cgroup && exec \"$@\"", "-"];
    let can = Command::new(hide[0]).args(&hide[1..]).arg("true").output().is_ok_and(|it| it.status.success());
    keeper_under(if can { &hide } else { &[] })
}

/// Starts a shell script and returns its output.
fn start(keeper: &Connection, number: u64, script: &str) -> BufReader<std::io::PipeReader> {
    start_within(keeper, number, script, Limits::default())
}

fn start_within(keeper: &Connection, number: u64, script: &str, limits: Limits) -> BufReader<std::io::PipeReader> {
    let (input, _) = std::io::pipe().expect("a pipe");
    let (output, writer) = std::io::pipe().expect("a pipe");
    let error = writer.try_clone().expect("a copy");
    let program = Program {
        name: "A".to_owned(),
        command: ["sh", "-c", script].map(str::to_owned).to_vec(),
        folder: "/".to_owned(),
        marks: BTreeMap::from([("KEEPER_TEST".to_owned(), format!("{}-{number}", std::process::id()))]),
        // A large environment: more than the process could allocate if its limits applied before `exec`.
        environment: (0..10).map(|n| (format!("MUCH_{n}"), "x".repeat(100_000))).collect(),
        limits,
        ..Program::default()
    };
    let files = [OwnedFd::from(input), OwnedFd::from(writer), OwnedFd::from(error)];
    keeper.launch(number, program, &files).expect("an order");
    BufReader::new(output)
}

fn line(output: &mut impl BufRead) -> String {
    let mut line = String::new();
    output.read_line(&mut line).expect("its output");
    line.trim().to_owned()
}

fn pid(output: &mut impl BufRead) -> i32 {
    line(output).parse().expect("a process id")
}

fn is_alive(pid: i32) -> bool {
    Process::find(pid).is_some_and(|process| !process.is_zombie())
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("waited in vain for {what}");
}

/// Prints the pid of an orphaned child in its own session, and then its own pid.
const DAEMON: &str = "(setsid sleep 1000 & echo $!) ; echo $$; exec sleep 1000";

#[test]
fn a_unit_ends_with_all_its_descendants() {
    let keeper = keeper();
    let mut output = start(&keeper, 1, "(setsid sleep 1000 & echo $!); read line; exit 3");
    let daemon = pid(&mut output);
    assert!(matches!(keeper.next(), Some(Event::Started { number: 1, .. })));
    // Its stdin is closed, so it exits.
    assert!(matches!(keeper.next(), Some(Event::Ended { number: 1, end: End::Status(3) })));
    assert!(!is_alive(daemon), "what it started outlives it");
}

#[test]
fn without_groups_a_daemon_that_has_cleared_its_environment_ends_with_its_own_unit() {
    let keeper = keeper_without_groups();
    let script = "(env -i setsid sh -c 'echo $$; exec sleep 1000' &) | head -n 1; exec sleep 1000";
    let [first, second] = [1, 2].map(|number| pid(&mut start(&keeper, number, script)));
    keeper.order(&Order::Kill { number: 1 }).expect("an order");
    while !matches!(keeper.next().expect("the keeper lives"), Event::Ended { number: 1, .. }) {}
    assert_eq!((is_alive(first), is_alive(second)), (false, true));
    keeper.order(&Order::Kill { number: 2 }).expect("an order");
    until("the other daemon to end", || !is_alive(second));
}

/// The daemon's resource limits do not identify its worker, as after `su`, which resets them.
#[test]
fn without_cgroups_an_unattributable_daemon_ends_with_the_last_unit_that_may_own_it() {
    let keeper = keeper_without_groups();
    let _older = line(&mut start(&keeper, 1, "echo; exec sleep 1000"));
    let script = "(env -i setsid bash -c 'ulimit -x 5; echo $$; exec sleep 1000' &) | head -n 1; exec sleep 1000";
    let daemon = pid(&mut start(&keeper, 2, script));
    let lives_after = [1, 2].map(|number| {
        keeper.order(&Order::Kill { number }).expect("an order");
        while !matches!(keeper.next().expect("the keeper lives"), Event::Ended { .. }) {}
        is_alive(daemon)
    });
    assert_eq!(lives_after, [true, false]);
}

/// The cgroup of a process, if its keeper could create one.
fn group(pid: i32) -> Option<PathBuf> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).expect("its groups");
    let path = groups.lines().find_map(|line| line.strip_prefix("0::/")).filter(|path| path.contains("rekindle-"))?;
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(|root| Path::new(root).join(path));
    Some(roots.into_iter().find(|root| root.join("cgroup.procs").exists()).expect("where groups are"))
}

/// Checks nothing on a machine where keepers cannot create cgroups.
#[test]
fn a_unit_runs_in_a_cgroup_that_is_removed_afterwards() {
    let keeper = keeper();
    let script = "trap 'exit 3' USR1; (env -i setsid sleep 1000 & echo $!); echo $$; while :; do sleep 0.01; done";
    let mut output = start(&keeper, 1, script);
    let (daemon, leader) = (pid(&mut output), pid(&mut output));
    let Some(group) = group(leader) else {
        kill(daemon);
        return;
    };
    assert!(matches!(keeper.next(), Some(Event::Started { number: 1, .. })));
    signal(leader, Signal::SIGUSR1);
    assert!(matches!(keeper.next(), Some(Event::Ended { number: 1, end: End::Status(3) })));
    assert!(!is_alive(daemon), "what it started outlives it");
    assert!(!group.exists());
    drop(keeper);
    let all = group.parent().expect("that of the keeper");
    until("the groups of the keeper to be removed", || !all.exists());
}

/// A limit that the machine cannot enforce is reported, so this test checks something on every machine.
#[test]
fn limits_are_enforced_or_reported_as_unsupported() {
    let keeper = keeper();
    let unlimited = |keeper: &Connection| match keeper.next() {
        Some(Event::Started { unlimited, .. }) => unlimited,
        other => panic!("it does not start: {other:?}"),
    };
    let many = "exec 2>&1; for i in 1 2 3 4 5 6 7 8 9; do sleep 1000 & done; echo all";
    let mut output = start_within(&keeper, 1, many, Limits { processes: Some(5), ..Limits::default() });
    match &unlimited(&keeper)[..] {
        [] => assert_ne!(line(&mut output), "all", "nine processes and a shell are more than five"),
        [said] => assert!(said.starts_with("`processes`: "), "{said}"),
        more => panic!("{more:?}"),
    }
    while !matches!(keeper.next(), Some(Event::Ended { number: 1, .. })) {}

    let half = Limits { cpu_thousandths: Some(500), ..Limits::default() };
    let mut output = start_within(&keeper, 2, "echo $$; exec sleep 1000", half);
    let group = group(pid(&mut output));
    match (&unlimited(&keeper)[..], group) {
        ([], Some(group)) => {
            let quota = std::fs::read_to_string(group.join("cpu.max")).expect("its limit");
            assert_eq!(quota.trim(), "50000 100000");
        }
        ([said], _) => assert!(said.starts_with("`cpu`: "), "{said}"),
        other => panic!("{other:?}"),
    }

    let little = Limits { memory_bytes: Some(64 << 20), ..Limits::default() };
    let mut output = start_within(&keeper, 3, "ulimit -v; exec sleep 1000", little);
    match (&unlimited(&keeper)[..], line(&mut output).as_str()) {
        ([], "unlimited") => {}
        ([said], "65536") => assert!(said.starts_with("`memory`: ") && said.contains("address space"), "{said}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_next_keeper_kills_the_leftovers_of_a_killed_keeper_and_guard() {
    let connection = keeper();
    let mut output = start(&connection, 1, DAEMON);
    let (daemon, worker) = (pid(&mut output), pid(&mut output));
    let group = group(worker);
    let parent = Process::find(worker).expect("the worker").parent;
    kill_together(Process::find(parent).expect("the keeper").parent, parent);
    while connection.next().is_some() {}
    if let Some(group) = group {
        let _next = keeper();
        until("the end of all", || !is_alive(worker) && !is_alive(daemon) && !group.exists());
    } else {
        // Without cgroups, the next agent finds these processes through its records.
        kill(daemon);
    }
}

/// If a worker inherited the agent's terminal, prompting there would stop it forever.
#[test]
fn a_unit_has_no_terminal() {
    let keeper = keeper();
    let mut output = start(&keeper, 1, "read -r all < /proc/self/stat; echo \"${all##*) }\"");
    let stat = line(&mut output);
    let session: i32 = stat.split(' ').nth(3).expect("its session").parse().expect("a number");
    assert_ne!(session, nix::unistd::getsid(None).expect("ours").as_raw());
}

fn kill(pid: i32) {
    signal(pid, Signal::SIGKILL);
}

/// Kills both so that neither can react to the other's death.
fn kill_together(guard: i32, keeper: i32) {
    for pid in [guard, keeper] {
        signal(pid, Signal::SIGSTOP);
        until("it to stop", || Process::find(pid).is_some_and(|process| process.is_stopped()));
    }
    kill(keeper);
    kill(guard);
}

fn signal(pid: i32, signal: Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal).expect("a signal");
}

#[test]
fn nothing_is_left_whichever_two_of_three_are_killed() {
    for (supervisor, guard, keeper) in
        [(true, false, false), (false, true, false), (false, false, true), (true, true, false), (true, false, true)]
    {
        let connection = self::keeper();
        let mut output = start(&connection, 1, DAEMON);
        let (daemon, worker) = (pid(&mut output), pid(&mut output));
        let parent = Process::find(worker).expect("the worker").parent;
        if guard {
            kill(Process::find(parent).expect("the keeper").parent);
        }
        if keeper {
            kill(parent);
        }
        if supervisor {
            // The kernel closes the connection when the agent dies.
            drop(connection);
        } else {
            while connection.next().is_some() {}
        }
        let what = format!("the end of all (supervisor {supervisor}, guard {guard}, keeper {keeper})");
        until(&what, || !is_alive(worker) && !is_alive(daemon));
    }
}

#[test]
fn workers_stop_at_lease_expiry_and_resume_if_it_is_renewed() {
    let millis = |time: Duration| u64::try_from(time.as_millis()).expect("a time");
    let connection = keeper();
    let mut output = start(&connection, 1, DAEMON);
    let both = [pid(&mut output), pid(&mut output)];
    // Expire the lease only now: a process that is stopped earlier never prints its pid.
    connection.order(&Order::Lease { until_ms: millis(since_boot()) }).expect("an order");
    let is_stopped = |pid: &i32| Process::find(*pid).expect("a process").is_stopped();
    until("the end of the lease", || both.iter().all(is_stopped));
    // Starts are deferred, but kills are not.
    let mut later = start(&connection, 2, "echo here; exit 0");
    let _third = start(&connection, 3, "exit 0");
    connection.order(&Order::Kill { number: 3 }).expect("an order");
    assert!(matches!(connection.next(), Some(Event::Started { number: 1, .. })));
    assert!(matches!(connection.next(), Some(Event::NotStarted { number: 3, .. })));
    connection.order(&Order::Lease { until_ms: millis(since_boot() + Duration::from_mins(1)) }).expect("an order");
    assert_eq!(line(&mut later), "here");
    until("all to go on", || !both.iter().any(is_stopped));
}

/// The process that enforces the lease can itself be stopped. The others then resume or kill it.
#[test]
fn workers_stop_at_lease_expiry_even_if_their_keeper_was_frozen() {
    for guard_too in [false, true] {
        let connection = keeper();
        let mut output = start(&connection, 1, DAEMON);
        let both = [pid(&mut output), pid(&mut output)];
        let keeper = Process::find(both[1]).expect("the worker").parent;
        let until_ms = u64::try_from((since_boot() + Duration::from_secs(1)).as_millis()).expect("a time");
        connection.order(&Order::Lease { until_ms }).expect("an order");
        // Requests are processed in order, so the lease is now set.
        assert_eq!(line(&mut start(&connection, 2, "echo here")), "here");
        if guard_too {
            signal(Process::find(keeper).expect("the keeper").parent, Signal::SIGSTOP);
        }
        signal(keeper, Signal::SIGSTOP);
        until("the end of the lease", || {
            if guard_too && since_boot().as_millis() > u128::from(until_ms) {
                // The agent would do this.
                connection.wake();
            }
            both.iter().all(|pid| Process::find(*pid).is_none_or(|process| process.is_zombie() || process.is_stopped()))
        });
        // The workers do not outlive their agent either.
        signal(keeper, Signal::SIGSTOP);
        drop(connection);
        assert!(!both.iter().any(|pid| is_alive(*pid)));
    }
}

#[test]
fn a_failed_start_is_reported() {
    let connection = keeper();
    let mut output = start(&connection, 1, "exit 0");
    output.read_to_string(&mut String::new()).expect("its output");
    let missing = Program { command: vec!["no-such-program".to_owned()], folder: "/".to_owned(), ..Program::default() };
    let files = || [(); 3].map(|()| OwnedFd::from(std::io::pipe().expect("a pipe").0));
    connection.launch(2, missing.clone(), &files()).expect("an order");
    connection
        .launch(3, Program { folder: "/no/such/folder".to_owned(), ..missing.clone() }, &files())
        .expect("an order");
    let folder = tempfile::tempdir().expect("a folder");
    for (number, text) in [(4, "#!/no/such/shell\n"), (5, "echo\n"), (6, "#!/usr/bin/env sh\r\n")] {
        let script = folder.path().join(number.to_string());
        std::fs::write(&script, text).expect("writable");
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).expect("ours");
        let command = vec![script.to_str().expect("UTF-8").to_owned()];
        connection.launch(number, Program { command, ..missing.clone() }, &files()).expect("an order");
    }
    let mut said = BTreeMap::new();
    while said.len() < 5 {
        match connection.next().expect("the keeper lives") {
            Event::NotStarted { number, spawn_error } => {
                assert!(spawn_error.is_permanent);
                said.insert(number, spawn_error.message);
            }
            Event::Started { number, .. } | Event::Ended { number, .. } => assert_eq!(number, 1),
            Event::Hung { .. } => panic!("nothing hangs"),
        }
    }
    assert!(said[&2].starts_with("`no-such-program` is not found"), "{said:?}");
    assert!(said[&3].contains("`/no/such/folder` is not a directory on this host"), "{said:?}");
    assert!(said[&4].contains("`/no/such/shell`, which its first line names, is missing"), "{said:?}");
    assert!(said[&6].contains("Windows line ends"), "{said:?}");
    assert!(said[&5].contains("nor a script"), "{said:?}");
}
