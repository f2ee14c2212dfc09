//! Kills the workers that an earlier agent on the same data directory left behind.
//!
//! The keeper normally kills them when an agent dies, so workers survive only if the keeper and its guard are killed
//! too. The agent therefore records each process group, with its leader's start time and the boot id, and its successor
//! kills what is left.
//!
//! Invariant: a group is killed only if it is still the recorded group, and either an agent of this directory wrote the
//! record or a process of the group has the session in its environment. A pid alone proves nothing, because it may have
//! been reused. Neither does a record alone, because anyone who can write here could name any process. Each record
//! therefore has a MAC, with a key that only the directory's owner can read.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use rand::Rng;
use rekindle_files::{Links, ignore_missing};
use rekindle_keeper::lineage;
use rekindle_keeper::process_tree::Process;
use rekindle_model::ids::{Generation, SessionKey};
use rekindle_model::printable;
use serde::{Deserialize, Serialize};

/// The maximum number of characters of a name that are logged.
const MAX_NAME_CHARS: usize = 100;

/// The directory in which running workers are recorded. One agent at a time uses it.
#[derive(Clone, Debug)]
pub struct WorkerRecords {
    folder: PathBuf,
    boot: String,
    key: [u8; 32],
}

/// A record's size is bounded, because its session and role names are.
const MAX_RECORD_BYTES: u64 = 64 << 10;

/// The record of one worker.
#[derive(Debug)]
pub(crate) struct Record {
    file: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    boot: String,
    group: i32,
    /// The start time of the group's leader, in clock ticks since boot.
    started: u64,
    session: String,
    /// The session's generation. Absent in records of earlier releases.
    #[serde(default)]
    generation: Generation,
    role: String,
    /// A MAC that proves that an agent of this directory wrote the record.
    #[serde(default)]
    seal: String,
}

/// The result of comparing a record with the running processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupStatus {
    /// The group is the recorded leftover.
    Ours,
    /// The group is gone; any process with its id is a different one.
    Gone,
    /// The process matches the record, but nothing proves that an agent started it.
    Unproven,
}

impl WorkerRecords {
    /// Uses `data_dir`, creating it where needed.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let folder = data_dir.join("workers");
        rekindle_files::ensure_private_dir(&folder, &["key"], Links::Refused)?;
        let key = key(&data_dir.join("key"))?;
        let boot = rekindle_os::read_proc("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned();
        Ok(WorkerRecords { folder, boot, key })
    }

    /// Kills every recorded worker that still runs. Returns their roles.
    pub fn kill_leftovers(&self) -> io::Result<Vec<String>> {
        let mut killed = Vec::new();
        for file in fs::read_dir(&self.folder)? {
            let file = file?.path();
            let bytes = rekindle_files::read(&file, MAX_RECORD_BYTES, Links::Refused);
            let entry = bytes.ok().and_then(|bytes| serde_json::from_slice::<Entry>(&bytes).ok());
            let Some(entry) = entry else {
                tracing::warn!(file = %file.display(), "this is not a valid worker record; no process is killed");
                // This removes a symbolic link or a pipe, but not a directory.
                let _ = fs::remove_file(&file);
                continue;
            };
            let (role, group) = (printable::excerpt(&entry.role, MAX_NAME_CHARS), entry.group);
            let session = printable::excerpt(&entry.session, MAX_NAME_CHARS);
            self.kill_daemons(&entry);
            match self.group_status(&entry) {
                GroupStatus::Ours if killpg(Pid::from_raw(group), Signal::SIGKILL).is_ok() => {
                    tracing::warn!(session, generation = %entry.generation, role, group, "killed a worker of an earlier agent");
                    killed.push(role);
                }
                GroupStatus::Ours | GroupStatus::Gone => {}
                GroupStatus::Unproven => tracing::warn!(
                    session,
                    role,
                    group,
                    "a record names a process that no agent of this data directory is known to have started; it is \
                     not killed"
                ),
            }
            fs::remove_file(&file)?;
        }
        Ok(killed)
    }

    /// Kills a worker's descendants that have left its process group.
    fn kill_daemons(&self, entry: &Entry) {
        let is_taken = Process::find(entry.group).is_some_and(|leader| leader.started != entry.started);
        if entry.boot == self.boot && entry.seal == self.seal(entry) && !is_taken {
            for daemon in lineage::descendants(entry.group, entry.started).iter().filter(|it| it.group != entry.group) {
                // It may have exited already.
                let _ = kill(Pid::from_raw(daemon.pid), Signal::SIGKILL);
            }
        }
    }

    fn group_status(&self, entry: &Entry) -> GroupStatus {
        // 0 and 1 would signal this agent's own group and all processes.
        if entry.boot != self.boot || entry.group <= 1 {
            return GroupStatus::Gone;
        }
        match Process::find(entry.group) {
            Some(leader) if leader.started != entry.started || leader.group != entry.group => GroupStatus::Gone,
            Some(_) if entry.seal == self.seal(entry) || entry.has_marked_member() => GroupStatus::Ours,
            Some(_) => GroupStatus::Unproven,
            // Without its leader, only a member's environment tells that the group is the same one.
            None if entry.has_marked_member() => GroupStatus::Ours,
            None => GroupStatus::Gone,
        }
    }

    fn seal(&self, entry: &Entry) -> String {
        let Entry { boot, group, started, session, generation, role, seal: _ } = entry;
        let text = match *generation {
            Generation::UNNAMED => serde_json::json!([boot, group, started, session, role]),
            generation => serde_json::json!([boot, group, started, session, generation, role]),
        };
        blake3::keyed_hash(&self.key, text.to_string().as_bytes()).to_hex().to_string()
    }

    /// Records a process that was just started.
    pub(crate) fn enter(&self, pid: u32, (session, generation): &SessionKey, role: &str) -> Option<Record> {
        let group = i32::try_from(pid).ok()?;
        let started = Process::find(group)?.started;
        let (boot, session, role) = (self.boot.clone(), session.0.clone(), role.to_owned());
        let mut entry = Entry { boot, group, started, session, generation: *generation, role, seal: String::new() };
        entry.seal = self.seal(&entry);
        let file = self.folder.join(pid.to_string());
        let bytes = serde_json::to_vec(&entry).ok()?;
        // The record need not survive a reboot, so it is not synced.
        let removed = ignore_missing(fs::remove_file(&file));
        match removed.and_then(|()| rekindle_files::create_new(&file)?.write_all(&bytes)) {
            Ok(()) => Some(Record { file }),
            Err(error) => {
                tracing::warn!(%error, file = %file.display(), "cannot write a worker's record");
                None
            }
        }
    }
}

impl Record {
    /// Deletes the record once the process is gone.
    pub(crate) fn erase(self) {
        if let Err(error) = fs::remove_file(&self.file) {
            tracing::warn!(%error, file = %self.file.display(), "cannot delete a worker's record");
        }
    }
}

impl Entry {
    fn has_marked_member(&self) -> bool {
        let mut marks = BTreeMap::from([("REKINDLE_SESSION".to_owned(), self.session.clone())]);
        if self.generation != Generation::UNNAMED {
            marks.insert("REKINDLE_GENERATION".to_owned(), self.generation.to_string());
        }
        Process::all().any(|process| process.group == self.group && process.is_marked(&marks))
    }
}

/// Reads the MAC key of a data directory, or creates one.
fn key(file: &Path) -> io::Result<[u8; 32]> {
    match rekindle_files::read(file, 32, Links::Refused) {
        Ok(bytes) => bytes.try_into().map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged; remove it", file.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let mut key = [0; 32];
            rand::rng().fill_bytes(&mut key);
            rekindle_files::replace(file, &key)?;
            Ok(key)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{Child, Command, Stdio};

    use rekindle_model::ids::SessionId;

    use super::*;

    fn sleeper() -> Child {
        Command::new("sleep").arg("1000").process_group(0).spawn().expect("a process")
    }

    fn session() -> SessionKey {
        (SessionId("s".to_owned()), Generation(7))
    }

    #[test]
    fn a_leftover_worker_is_killed_and_its_record_deleted() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut child = sleeper();
        assert!(records.enter(child.id(), &session(), "B").is_some());
        assert_eq!(WorkerRecords::open(data.path()).expect("records").kill_leftovers().expect("a look"), ["B"]);
        assert_eq!(child.wait().expect("its end").signal(), Some(9));
        assert!(records.kill_leftovers().expect("a look").is_empty());
    }

    #[test]
    fn a_leftover_daemon_in_its_own_group_is_killed() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut worker = sleeper();
        let marked = format!("ulimit -S -x {}; echo; exec sleep 1000", lineage::mark(worker.id()));
        let mut daemon = Command::new("bash");
        let mut daemon =
            daemon.args(["-c", &marked]).process_group(0).stdout(Stdio::piped()).spawn().expect("a process");
        daemon.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("it is marked");
        assert!(records.enter(worker.id(), &session(), "B").is_some());
        assert_eq!(records.kill_leftovers().expect("a look"), ["B"]);
        assert_eq!([&mut worker, &mut daemon].map(|it| it.wait().expect("its end").signal()), [Some(9); 2]);
    }

    #[test]
    fn an_unrelated_process_with_the_same_pid_is_not_killed() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut child = sleeper();
        for (boot, age) in [(records.boot.clone(), 1), ("another boot".to_owned(), 0)] {
            let group = i32::try_from(child.id()).expect("an id");
            let started = Process::find(group).expect("it runs").started + age;
            let mut entry = entry(boot, group, started);
            entry.seal = records.seal(&entry);
            let file = records.folder.join(child.id().to_string());
            fs::write(file, serde_json::to_vec(&entry).expect("JSON")).expect("a file");
            assert!(records.kill_leftovers().expect("a look").is_empty());
            assert!(child.try_wait().expect("a look").is_none(), "it was killed");
        }
        child.kill().expect("a kill");
        child.wait().expect("its end");
    }

    fn entry(boot: String, group: i32, started: u64) -> Entry {
        let (SessionId(session), generation) = session();
        Entry { boot, group, started, session, generation, role: "B".to_owned(), seal: String::new() }
    }

    #[test]
    fn a_forged_record_kills_nothing() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut child = sleeper();
        let group = i32::try_from(child.id()).expect("an id");
        let started = Process::find(group).expect("it runs").started;
        // Correct in every public field, but not written by an agent of this directory.
        let stranger = WorkerRecords { key: [7; 32], ..records.clone() };
        let mut forged = entry(records.boot.clone(), group, started);
        for seal in [String::new(), stranger.seal(&forged)] {
            forged.seal = seal;
            let file = records.folder.join(child.id().to_string());
            fs::write(file, serde_json::to_vec(&forged).expect("JSON")).expect("a file");
            assert!(records.kill_leftovers().expect("a look").is_empty());
            assert!(child.try_wait().expect("a look").is_none(), "it was killed");
        }
        for group in [0, 1, -1] {
            let mut forged = entry(records.boot.clone(), group, started);
            forged.seal = records.seal(&forged);
            assert_eq!(records.group_status(&forged), GroupStatus::Gone);
        }
        child.kill().expect("a kill");
        child.wait().expect("its end");
    }

    #[test]
    fn a_record_of_an_earlier_release_without_a_generation_is_accepted() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut child = sleeper();
        let group = i32::try_from(child.id()).expect("an id");
        let started = Process::find(group).expect("it runs").started;
        let text = serde_json::json!([records.boot, group, started, "s", "B"]).to_string();
        let seal = blake3::keyed_hash(&records.key, text.as_bytes()).to_hex().to_string();
        let record = serde_json::json!({
            "boot": records.boot, "group": group, "started": started, "session": "s", "role": "B", "seal": seal
        });
        fs::write(records.folder.join(child.id().to_string()), record.to_string()).expect("a file");
        assert_eq!(records.kill_leftovers().expect("a look"), ["B"]);
        assert_eq!(child.wait().expect("its end").signal(), Some(9));
    }

    #[test]
    fn a_worker_of_another_generation_is_not_matched() {
        let mut child = Command::new("sleep")
            .arg("1000")
            .env("REKINDLE_SESSION", "s")
            .env("REKINDLE_GENERATION", "8")
            .process_group(0)
            .spawn()
            .expect("a process");
        let pid = i32::try_from(child.id()).expect("an id");
        let record = |generation| Entry { generation, ..entry(String::new(), pid, 0) };
        // The process is visible a moment before its environment is.
        while !record(Generation(8)).has_marked_member() {
            assert!(child.try_wait().expect("a look").is_none(), "it ended unmarked");
            std::thread::yield_now();
        }
        assert!(!record(Generation(7)).has_marked_member());
        child.kill().expect("a kill");
        child.wait().expect("its end");
    }

    #[test]
    fn special_files_among_the_records_do_not_block() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        std::os::unix::fs::symlink("/dev/zero", records.folder.join("1")).expect("a link");
        nix::unistd::mkfifo(&records.folder.join("2"), nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
        fs::create_dir(records.folder.join("3")).expect("a folder");
        fs::write(records.folder.join("4"), "{").expect("a file");
        assert!(records.kill_leftovers().expect("a look").is_empty());
    }

    #[test]
    fn members_of_a_dead_leaders_group_are_recognized_by_their_environment() {
        let data = tempfile::tempdir().expect("a folder");
        let records = WorkerRecords::open(data.path()).expect("records");
        let mut leader = Command::new("sh")
            .args(["-c", "sleep 1000 & echo $!; read line"])
            .env("REKINDLE_SESSION", "s")
            .env("REKINDLE_GENERATION", "7")
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("a process");
        let mut pid = String::new();
        let mut output = io::BufReader::new(leader.stdout.take().expect("its output"));
        io::BufRead::read_line(&mut output, &mut pid).expect("the id of the other");
        records.enter(leader.id(), &session(), "B");
        drop(leader.stdin.take());
        leader.wait().expect("its end");
        let pid: i32 = pid.trim().parse().expect("an id");
        assert_eq!(records.kill_leftovers().expect("a look"), ["B"]);
        while Process::find(pid).is_some_and(|process| !process.is_zombie()) {
            std::thread::yield_now();
        }
    }
}
