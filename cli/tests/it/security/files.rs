//! Hostile or mistaken files and directories: nothing is read endlessly or blocks, nothing is written through a
//! symlink, and no process is killed because of a forged file.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use rekindle_testkit::reserve_port;
use serde_json::json;
use tempfile::TempDir;

use crate::harness::support::{Running, rekindle, wait_for};

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// Runs a command, which must exit before the test timeout.
fn ending(command: &mut Command) -> Output {
    let folder = tempfile::tempdir().expect("a folder");
    let (out, err) = (folder.path().join("out"), folder.path().join("err"));
    let file = |path| fs::File::create(path).expect("a file");
    let status = Running::start(command.stdout(file(&out)).stderr(file(&err))).ended();
    let read = |path| fs::read(path).expect("a file");
    Output { status, stdout: read(&out), stderr: read(&err) }
}

/// Creates one of each kind of non-regular file.
fn traps(folder: &TempDir) -> Vec<PathBuf> {
    let path = |name: &str| folder.path().join(name);
    mkfifo(&path("fifo"), Mode::S_IRUSR | Mode::S_IWUSR).expect("a FIFO");
    symlink("/dev/zero", path("zeros")).expect("a link");
    symlink(path("fifo"), path("link")).expect("a link");
    symlink(path("circle"), path("circle")).expect("a link");
    fs::create_dir(path("folder")).expect("a folder");
    vec![path("fifo"), path("zeros"), path("link"), path("circle"), path("folder"), "/dev/zero".into()]
}

#[test]
fn non_regular_files_are_refused_wherever_a_file_is_expected() {
    let folder = tempfile::tempdir().expect("a folder");
    let manifest = folder.path().join("manifest.tsv");
    fs::write(&manifest, "").expect("writable");
    let node = folder.path().join("node");
    let peers = format!("1=127.0.0.1:{}", reserve_port());
    let start = ["node", "start", "--id", "1", "--peers", &peers, "--data-dir", text(&node), "--secret-file"];
    let commands: [&[&str]; 12] = [
        &["run"],
        &["session", "start"],
        &["protocol", "check"],
        &["protocol", "check", "--complete"],
        &["protocol", "check", "--corpus"],
        &["protocol", "check", "--corpus", text(&manifest), "--baseline"],
        &["protocol", "graph"],
        &["protocol", "project"],
        &["protocol", "table"],
        &["protocol", "plan"],
        &["cluster", "secret"],
        &start,
    ];
    for trap in traps(&folder) {
        for command in commands {
            let output = ending(rekindle(command).arg(&trap));
            let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert_eq!(output.status.code(), Some(1), "{command:?} {}: {said}", trap.display());
            assert!(said.contains(text(&trap)), "{command:?} {}: {said}", trap.display());
        }
    }
    assert!(!node.exists(), "nothing is begun");
}

#[test]
fn files_referenced_by_other_files_are_checked_too() {
    let folder = tempfile::tempdir().expect("a folder");
    let traps = traps(&folder);
    let path = |name: &str| folder.path().join(name);
    for trap in &traps {
        let deployment = format!("protocol = {:?}\n[roles.A]\ncommand = \"true\"\n", text(trap));
        fs::write(path("d.toml"), deployment).expect("writable");
        let run = json!({
            "protocol": text(trap), "name": "P", "retention": "retained", "roles": {}, "histories": {}, "failed": []
        });
        fs::write(path("run.json"), run.to_string()).expect("writable");
        for (command, file) in [("run", "d.toml"), ("protocol plan", "run.json"), ("protocol table", "d.toml")] {
            let output = ending(rekindle(command.split(' ')).arg(path(file)));
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_eq!(output.status.code(), Some(1), "{command} with {}: {said}", trap.display());
            assert!(said.contains(text(trap)), "{command} with {}: {said}", trap.display());
        }
    }
    // An imported module.
    fs::create_dir(path("lib")).expect("a folder");
    mkfifo(&path("lib/Other.scr"), Mode::S_IRUSR | Mode::S_IWUSR).expect("a FIFO");
    fs::write(
        path("Main.scr"),
        "module Main;\nimport Other;\nglobal protocol P(role A, role B) { x() from A to B; }\n",
    )
    .expect("writable");
    let check = ending(rekindle(["protocol", "check", "-I"]).arg(path("lib")).arg(path("Main.scr")));
    assert_eq!(check.status.code(), Some(1), "{}", String::from_utf8_lossy(&check.stderr));
}

/// Tests a node or an agent with a symlink in place of each of these files in its data directory.
fn with_link(make: impl Fn(&Path) -> Command, names: &[&str]) {
    for name in names {
        let folder = tempfile::tempdir().expect("a folder");
        let (precious, data) = (folder.path().join("precious"), folder.path().join("data"));
        fs::write(&precious, "precious").expect("writable");
        fs::create_dir(&data).expect("a folder");
        symlink(&precious, data.join(name)).expect("a link");
        let output = ending(&mut make(&data));
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{name}: {said}");
        assert!(said.contains(text(&data)), "{name}: {said}");
        assert_eq!(fs::read_to_string(&precious).expect("it is there"), "precious", "{name}");
        assert_eq!(fs::metadata(&precious).expect("it is there").permissions().mode() & 0o777, 0o644, "{name}");
    }
}

fn agent(data: &Path) -> Command {
    let mut command = rekindle(["agent", "start", "--name", "a", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(data).args(["--endpoints", "127.0.0.1:1"]);
    command
}

fn node(data: &Path) -> Command {
    let peers = format!("1=127.0.0.1:{}", reserve_port());
    let mut command = rekindle(["node", "start", "--id", "1", "--peers", &peers, "--data-dir"]);
    command.arg(data);
    command
}

#[test]
fn a_symlink_in_place_of_a_data_file_is_neither_truncated_nor_followed() {
    with_link(agent, &["lock", "key", "token", "workers"]);
    with_link(node, &["IDENTITY", "RESERVE"]);
    let run = |data: &Path| {
        let site = data.parent().expect("a folder");
        fs::write(site.join("p.scr"), "global protocol P(role A, role B) { x() from A to B; }").expect("writable");
        let deployment = "protocol = \"p.scr\"\n[roles.A]\ncommand = \"true\"\n[roles.B]\ncommand = \"true\"\n";
        fs::write(site.join("d.toml"), deployment).expect("writable");
        let mut command = rekindle(["run"]);
        command.arg(site.join("d.toml")).arg("--data-dir").arg(data);
        command
    };
    with_link(run, &["addresses", "secret", "node-1.log"]);
}

#[test]
fn data_directories_are_private_whatever_the_umask() {
    let folder = tempfile::tempdir().expect("a folder");
    let (of_agent, of_node) = (folder.path().join("agent/data"), folder.path().join("node/data"));
    let open = |command: &Command| {
        let mut shell = Command::new("sh");
        shell.args(["-c", "umask 000; exec \"$0\" \"$@\""]).arg(command.get_program()).args(command.get_args());
        Running::start(shell.stderr(Stdio::null()))
    };
    let _running = [open(&agent(&of_agent)), open(&node(&of_node))];
    for (data, last) in [(&of_agent, "token"), (&of_node, "IDENTITY")] {
        wait_for("the last file to be there", || data.join(last).exists());
        let mode = |path: &Path| fs::symlink_metadata(path).expect("it is there").mode() & 0o777;
        assert_eq!(mode(data), 0o700, "{}", data.display());
        for file in fs::read_dir(data).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            // The token's temporary file is removed after the token appears.
            let Ok(mode) = fs::symlink_metadata(&file).map(|metadata| metadata.mode() & 0o777) else { continue };
            // The database sets its own modes inside its directory, which the parent directory protects.
            let for_others = mode & 0o077;
            assert!(file.ends_with("db") || for_others == 0, "{}: {mode:o}", file.display());
        }
    }
}

#[test]
fn no_process_is_killed_because_of_a_forged_record() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    let mut stranger = Running::start(Command::new("sleep").arg("1000").process_group(0));
    let pid = stranger.0.id();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let (_, fields) = stat.rsplit_once(')').expect("a name");
    let started: u64 = fields.split_ascii_whitespace().nth(19).expect("a field").parse().expect("a number");
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").expect("an id");
    // The record is correct in every publicly visible field.
    let record = json!({
        "boot": boot.trim(), "group": pid, "started": started, "session": "s", "role": "\u{1b}[2J", "seal": "00"
    });
    fs::create_dir_all(data.join("workers")).expect("a folder");
    let file = data.join("workers").join(pid.to_string());
    fs::write(&file, record.to_string()).expect("writable");
    let log = folder.path().join("log");
    let mut supervisor = Running::start(agent(&data).stderr(fs::File::create(&log).expect("a file")));
    wait_for("the record to be gone", || !file.exists());
    supervisor.signal(Signal::SIGTERM);
    supervisor.ended();
    assert!(stranger.0.try_wait().expect("a child").is_none(), "it was killed");
    let said = fs::read_to_string(&log).expect("a log");
    assert_eq!(said.lines().filter(|line| line.contains("it is not killed")).count(), 1, "{said}");
    assert!(!said.contains('\u{1b}'), "{said:?}");
}
