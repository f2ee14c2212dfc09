//! Hostile conditions on a host: simultaneous kills, a late keeper, odd program names, low limits and missing permissions.

use std::os::unix::fs::PermissionsExt;

use rekindle_keeper::Connection;
use rekindle_keeper::messages::{Event, Limits, Order, Program, since_boot};
use rekindle_keeper::process_tree::Process;

use super::*;

fn parent(pid: i32) -> i32 {
    Process::find(pid).expect("a process").parent
}

fn is_stopped(pid: i32) -> bool {
    Process::find(pid).expect("it was not killed").is_stopped()
}

/// A keeper without these capabilities. A user other than root has none to drop.
fn keeper_without(capabilities: &str) -> Connection {
    let drop = ["setpriv", "--bounding-set", capabilities];
    keeper_under(if rustix::process::geteuid().is_root() { &drop } else { &[] })
}

#[test]
fn workers_and_their_children_die_when_guard_and_keeper_are_killed_together() {
    for connection in [keeper(), keeper_without_groups()] {
        let mut output = start(&connection, 1, &format!("trap '' HUP TERM IO; sleep 1000 & echo $!; {DAEMON}"));
        let [child, daemon, worker] = [(); 3].map(|()| pid(&mut output));
        let has_cgroup = group(worker).is_some();
        kill_together(parent(parent(worker)), parent(worker));
        until("the worker's process group to die", || !is_alive(worker) && !is_alive(child));
        if has_cgroup {
            until("the worker's cgroup to die", || !is_alive(daemon));
        } else {
            kill(daemon);
        }
    }
    // Removes the cgroups that the killed guard left.
    assert_eq!(line(&mut start(&keeper(), 1, "echo here")), "here");
}

#[test]
fn a_program_whose_name_is_cut_inside_a_character_is_stopped_and_killed() {
    let directory = tempfile::tempdir().expect("a directory");
    let program = directory.path().join("обработчик");
    std::os::unix::fs::symlink("/bin/sh", &program).expect("a link");
    let connection = keeper_without_groups();
    // A shell whose child is stopped between `vfork` and `exec` never shows as stopped, so it starts no command after `echo`.
    let script = format!("setsid {} -c 'sleep 1000 & echo $$; wait' & wait", program.display());
    let daemon = pid(&mut start(&connection, 1, &script));
    connection.order(&Order::Lease { until_ms: 0 }).expect("an order");
    until("it to be stopped", || is_stopped(daemon));
    connection.order(&Order::Kill { number: 1 }).expect("an order");
    while !matches!(connection.next().expect("the keeper lives"), Event::Ended { .. }) {}
    assert!(!is_alive(daemon));
}

/// The descriptor through which the keeper tells its guard the lease deadline.
fn deadline_of(guard: i32) -> std::fs::File {
    let descriptors = std::fs::read_dir(format!("/proc/{guard}/fd")).expect("its descriptors").flatten();
    let is_deadline =
        |path: &PathBuf| path.read_link().is_ok_and(|to| to.to_string_lossy().contains("rekindle-deadline"));
    let path = descriptors.map(|entry| entry.path()).find(is_deadline).expect("a deadline");
    std::fs::File::options().write(true).open(path).expect("writable")
}

/// Simulates a keeper that gets no CPU time: the guard sees an expired deadline and a process that is not stopped.
#[test]
fn the_workers_of_a_late_keeper_are_frozen_and_resume_with_the_next_lease() {
    for connection in [keeper(), keeper_without_groups()] {
        let mut output = start(&connection, 1, DAEMON);
        let both = [pid(&mut output), pid(&mut output)];
        let deadline = deadline_of(parent(parent(both[1])));
        std::os::unix::fs::FileExt::write_all_at(&deadline, &0_u64.to_ne_bytes(), 0).expect("written");
        until("the guard to freeze them", || both.into_iter().all(is_stopped));
        let until_ms = u64::try_from((since_boot() + Duration::from_mins(10)).as_millis()).expect("a time");
        connection.order(&Order::Lease { until_ms }).expect("an order");
        until("the guard to thaw them", || !both.into_iter().any(is_stopped));
    }
}

#[test]
fn workers_do_not_inherit_the_priority_of_the_keeper() {
    let own = rustix::process::getpriority_process(None).expect("a nice value");
    assert_eq!(line(&mut start(&keeper(), 1, "nice")), own.to_string());
}

#[test]
fn open_files_above_the_hard_limit_gives_the_hard_limit_and_a_warning() {
    let connection = keeper_under(&["prlimit", "--nofile=100:200"]);
    // Above `fs.nr_open`, so that no privilege helps.
    let limits = Limits { open_files: Some(1 << 40), ..Limits::default() };
    assert_eq!(line(&mut start_within(&connection, 1, "ulimit -n", limits)), "200");
    let Some(Event::Started { unlimited, .. }) = connection.next() else { panic!("it does not start") };
    assert!(unlimited.concat().contains("above the agent's hard limit of 200"), "{unlimited:?}");
}

#[test]
fn a_missing_permission_is_not_reported_as_a_missing_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let closed = directory.path().join("closed");
    std::fs::create_dir(&closed).expect("a directory");
    std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o600)).expect("a mode");
    let closed = closed.to_str().expect("UTF-8");
    let connection = keeper_without("-dac_override,-dac_read_search");
    let programs = [
        ("/", format!("{closed}/work"), "/bin"),
        (closed, "sh".to_owned(), "/bin"),
        ("/", "hidden-program".to_owned(), closed),
    ];
    for (number, (folder, command, path)) in (1..).zip(programs) {
        let environment = BTreeMap::from([("PATH".to_owned(), path.to_owned())]);
        let program = Program { command: vec![command], folder: folder.to_owned(), environment, ..Program::default() };
        let files = [(); 3].map(|()| OwnedFd::from(std::io::pipe().expect("a pipe").0));
        connection.launch(number, program, &files).expect("an order");
        let Some(Event::NotStarted { spawn_error, .. }) = connection.next() else { panic!("it starts") };
        assert!(
            spawn_error.message.contains("permission denied") && spawn_error.message.contains(closed),
            "{spawn_error:?}"
        );
    }
}

#[test]
fn this_host_meets_the_requirements() {
    rekindle_keeper::check_host().expect("the other tests run here");
}
