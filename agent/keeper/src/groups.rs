//! Creates, freezes, kills and removes the workers' cgroups (v2). Each worker gets one, which contains everything that it starts, even
//! processes that leave its session or clear their environment. A worker with its descendants is called a *unit*.
//!
//! They are created as `rekindle-PID-TIME/NUMBER` below the agent's original cgroup, if permitted; the guard creates
//! the first component. Guard and keeper hold a lock on it, so an unlocked one is a leftover, which the next guard
//! removes.
//!
//! Limits need controllers, which the kernel enables only for cgroups whose parent has no processes of its own. When
//! the first limit is requested, the agent and its children therefore move to a sibling cgroup.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{AccessFlags, Pid, access, getppid};

use crate::messages::since_boot;
use crate::process_tree;

/// Prefix of the names of all cgroups created here.
const NAME_PREFIX: &str = "rekindle-";
/// Suffix of the names of the cgroups that contain agents.
const AGENT_SUFFIX: &str = "-supervisor";
/// How long to wait for an earlier keeper's leftover processes to exit after killing them.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const CREATE_ATTEMPTS: u32 = 5;
/// The controllers that implement limits.
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];

/// The cgroups of one keeper.
#[derive(Debug)]
pub(crate) struct Cgroups {
    /// The cgroup in which the agent was started.
    above: Cgroup,
    own: Cgroup,
    /// Locked while the guard or the keeper is alive.
    _held: File,
}

/// One cgroup, which may have children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cgroup(PathBuf);

impl Cgroups {
    /// Creates the parent cgroup for units, and removes what earlier keepers left. `None` without cgroup v2, or without
    /// permission to create cgroups.
    pub(crate) fn make() -> Option<Self> {
        let above = Cgroup::here()?.without_agent();
        // Permission to create cgroups does not imply permission to move processes into them.
        access(&above.0.join("cgroup.procs"), AccessFlags::W_OK).ok()?;
        above.sweep();
        // Retry, because another guard may remove it as a leftover before it is locked.
        let groups = (0..CREATE_ATTEMPTS).find_map(|_| {
            let name = format!("{NAME_PREFIX}{}-{}", std::process::id(), since_boot().as_micros());
            let own = Cgroup(above.0.join(name));
            fs::create_dir(&own.0).ok()?;
            Cgroups::join(own.0.clone()).filter(|groups| groups.own.read("cgroup.events").is_some())
        })?;
        // Linux before 5.14 lacks `cgroup.kill`.
        if groups.own.0.join("cgroup.kill").exists() {
            return Some(groups);
        }
        groups.remove();
        None
    }

    /// Opens and locks the parent cgroup that the guard created.
    pub(crate) fn join(own: PathBuf) -> Option<Self> {
        let held = File::open(&own).ok()?;
        held.lock_shared().ok()?;
        Some(Cgroups { above: Cgroup(own.parent()?.to_owned()), own: Cgroup(own), _held: held })
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.own.0
    }

    /// The pids of all processes in all units.
    pub(crate) fn members(&self) -> Vec<i32> {
        self.own.members()
    }

    /// Freezes or thaws all units at once. A unit that is frozen individually stays frozen.
    pub(crate) fn freeze(&self, frozen: bool) {
        self.own.freeze(frozen);
    }

    /// Creates the cgroup for a unit.
    pub(crate) fn unit(&self, number: u64) -> io::Result<Cgroup> {
        let group = Cgroup(self.own.0.join(number.to_string()));
        fs::create_dir(&group.0)?;
        Ok(group)
    }

    /// Enables this controller for units, or returns why that is impossible.
    pub(crate) fn enable(&self, controller: &str) -> Result<(), String> {
        if self.own.offers("cgroup.subtree_control", controller) {
            return Ok(());
        }
        if !self.above.offers("cgroup.controllers", controller) {
            return Err(format!("cgroup v2 has no controller `{controller}` here"));
        }
        let add = format!("+{controller}");
        if self.above.write("cgroup.subtree_control", &add).is_err() {
            self.move_agent_out()?;
            let added = self.above.write("cgroup.subtree_control", &add);
            added.map_err(|error| format!("the controller `{controller}` cannot be used here: {error}"))?;
        }
        let added = self.own.write("cgroup.subtree_control", &add);
        added.map_err(|error| format!("the controller `{controller}` cannot be used here: {error}"))
    }

    /// Moves the agent and its children to a cgroup of their own, so that controllers can be enabled in the one that
    /// they leave.
    fn move_agent_out(&self) -> Result<(), String> {
        let failed = |error: io::Error| format!("the agent cannot move to its own cgroup: {error}");
        // The keeper's parent is the guard, whose parent is the agent.
        let guard = getppid().as_raw();
        let agent = process_tree::Process::find(guard).map_or(guard, |guard| guard.parent);
        let mut ours: Vec<i32> = process_tree::descendants(&[agent]).into_iter().map(|process| process.pid).collect();
        ours.push(agent);
        let foreign = self.above.own_members().into_iter().filter(|pid| !ours.contains(pid)).count();
        if foreign > 0 {
            return Err(format!(
                "{foreign} other processes are in the agent's cgroup: start it in its own cgroup, such as a \
                 systemd unit with `Delegate=yes`"
            ));
        }
        let beside = self.agent_cgroup();
        match fs::create_dir(&beside.0) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(failed(error)),
            _ => {}
        }
        for pid in self.above.own_members() {
            match beside.admit(pid) {
                // The process has exited meanwhile.
                Err(error) if error.raw_os_error() == Some(nix::errno::Errno::ESRCH as i32) => {}
                moved => moved.map_err(failed)?,
            }
        }
        Ok(())
    }

    fn agent_cgroup(&self) -> Cgroup {
        let mut name = self.own.0.clone().into_os_string();
        name.push(AGENT_SUFFIX);
        Cgroup(name.into())
    }

    /// Kills every process in a unit, and removes the cgroups.
    pub(crate) fn remove(self) {
        self.own.end();
        let beside = self.agent_cgroup();
        if !beside.0.exists() {
            return;
        }
        for controller in CONTROLLERS {
            // This fails if another agent in this cgroup still needs the controller, which then stays enabled.
            let _ = self.above.write("cgroup.subtree_control", &format!("-{controller}"));
        }
        for pid in beside.own_members() {
            // Best effort, as above.
            let _ = self.above.admit(pid);
        }
        beside.remove();
    }
}

impl Cgroup {
    /// The cgroup of a process, if it is mounted here.
    pub(crate) fn of(pid: i32) -> Option<Self> {
        let groups = fs::read(format!("/proc/{pid}/cgroup")).ok()?;
        find(&groups, &fs::read("/proc/self/mountinfo").ok()?).map(Cgroup)
    }

    /// The cgroup of this process.
    pub(crate) fn here() -> Option<Self> {
        Cgroup::of(i32::try_from(std::process::id()).ok()?)
    }

    /// If this is the cgroup that an agent has moved to, returns the one that it was started in.
    fn without_agent(self) -> Self {
        let name = self.0.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match self.0.parent() {
            Some(above) if name.starts_with(NAME_PREFIX) && name.ends_with(AGENT_SUFFIX) => Cgroup(above.to_owned()),
            _ => self,
        }
    }

    pub(crate) fn at(folder: PathBuf) -> Self {
        Cgroup(folder)
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0
    }

    /// Moves this process into the cgroup.
    pub(crate) fn enter(&self) -> io::Result<()> {
        self.write("cgroup.procs", "0")
    }

    /// Moves another process into the cgroup.
    pub(crate) fn admit(&self, pid: i32) -> io::Result<()> {
        self.write("cgroup.procs", &pid.to_string())
    }

    pub(crate) fn write(&self, file: &str, value: &str) -> io::Result<()> {
        fs::write(self.0.join(file), value)
    }

    pub(crate) fn read(&self, file: &str) -> Option<String> {
        fs::read_to_string(self.0.join(file)).ok()
    }

    /// The value of a line `NAME VALUE` of a file.
    pub(crate) fn value(&self, file: &str, name: &str) -> Option<u64> {
        let text = self.read(file)?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        line.trim().parse().ok()
    }

    fn offers(&self, file: &str, controller: &str) -> bool {
        self.read(file).is_some_and(|list| list.split_ascii_whitespace().any(|offered| offered == controller))
    }

    /// Whether no process is left. Zombies do not count.
    pub(crate) fn is_empty(&self) -> bool {
        self.value("cgroup.events", "populated").is_none_or(|populated| populated == 0)
    }

    /// Kills all processes in the cgroup, including stopped ones.
    pub(crate) fn kill(&self) {
        // A cgroup that is gone has nothing to kill.
        let _ = self.write("cgroup.kill", "1");
    }

    /// Freezes or thaws all processes in the cgroup.
    pub(crate) fn freeze(&self, frozen: bool) {
        // A cgroup that is gone has nothing to freeze.
        let _ = self.write("cgroup.freeze", if frozen { "1" } else { "0" });
    }

    /// Whether the cgroup is completely frozen.
    pub(crate) fn is_frozen(&self) -> bool {
        self.value("cgroup.events", "frozen") == Some(1)
    }

    /// Sends a signal to all processes in the cgroup.
    pub(crate) fn signal(&self, signal: Signal) {
        for pid in self.members() {
            // The process may have exited.
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// The processes in the cgroup and its descendants.
    pub(crate) fn members(&self) -> Vec<i32> {
        let below = self.below().flat_map(|group| group.members()).collect::<Vec<_>>();
        self.own_members().into_iter().chain(below).collect()
    }

    fn own_members(&self) -> Vec<i32> {
        let list = self.read("cgroup.procs").unwrap_or_default();
        // A process in another pid namespace is listed as 0.
        list.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 0).collect()
    }

    fn below(&self) -> impl Iterator<Item = Cgroup> + use<> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| Cgroup(entry.path()))
    }

    /// Removes the cgroup and its descendants, if they are empty.
    pub(crate) fn remove(&self) {
        self.below().for_each(|group| group.remove());
        // This fails while it has processes; the next guard retries.
        let _ = fs::remove_dir(&self.0);
    }

    /// Kills all processes in the cgroup, waits for them to exit, and removes it.
    fn end(&self) {
        let end = Instant::now() + KILL_TIMEOUT;
        while !self.is_empty() && Instant::now() < end {
            self.kill();
            std::thread::sleep(Duration::from_millis(1));
        }
        self.remove();
    }

    /// Removes the child cgroups that earlier keepers left behind.
    fn sweep(&self) {
        for group in self.below() {
            let name = group.0.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if !name.starts_with(NAME_PREFIX) {
                continue;
            }
            if name.ends_with(AGENT_SUFFIX) {
                // Removal fails while the cgroup contains a process.
                group.remove();
            } else if File::open(&group.0).is_ok_and(|held| held.try_lock().is_ok()) {
                group.end();
            }
        }
    }
}

/// The directory of a process's cgroup, from its `/proc/PID/cgroup` and `/proc/PID/mountinfo`. Paths in both may contain any bytes.
fn find(groups: &[u8], mounts: &[u8]) -> Option<PathBuf> {
    let path = groups.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"0::"))?;
    let path = Path::new(OsStr::from_bytes(path));
    mounts.split(|byte| *byte == b'\n').find_map(|line| {
        let mut fields = line.split(|byte| *byte == b' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        fields.skip_while(|field| *field != b"-").nth(1).filter(|kind| *kind == b"cgroup2")?;
        // The mount may show only a subtree, and not the one that contains the process.
        let below = path.strip_prefix(unescape(root)).ok().filter(|below| !below.starts_with(".."))?;
        Some(unescape(mount_point).join(below))
    })
}

/// `mountinfo` writes white space and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut pieces = field.split(|byte| *byte == b'\\');
    let mut path = pieces.next().unwrap_or_default().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at(piece.len().min(3));
        path.extend(str::from_utf8(digits).ok().and_then(|digits| u8::from_str_radix(digits, 8).ok()));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "30 24 0:26 / /sys/fs/cgroup/pids rw,relatime - cgroup cgroup rw,pids\n\
                          31 24 0:27 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
    const PART: &str = "31 24 0:27 /docker/7 /sys/fs/cgroup ro,nosuid master:4 - cgroup2 cgroup rw,nsdelegate\n";

    #[test]
    fn the_directory_of_a_cgroup_is_found_under_its_mount() {
        let folder = |groups: &str, mounts: &str| {
            find(groups.as_bytes(), mounts.as_bytes()).map(|folder| folder.display().to_string())
        };
        assert_eq!(folder("8:pids:/\n0::/a/b\n", HYBRID).as_deref(), Some("/sys/fs/cgroup/unified/a/b"));
        assert_eq!(folder("0::/\n", HYBRID).as_deref(), Some("/sys/fs/cgroup/unified/"));
        assert_eq!(folder("0::/docker/7/x\n", PART).as_deref(), Some("/sys/fs/cgroup/x"));
        assert_eq!(folder("0::/docker/8\n", PART), None);
        assert_eq!(folder("0::/../other\n", HYBRID), None);
        assert_eq!(folder("8:pids:/\n", HYBRID), None, "there is only the first version");
    }

    #[test]
    fn paths_may_contain_any_bytes() {
        let mounts =
            b"29 1 8:1 / /mnt/caf\xe9 rw - ext4 /dev/sda1 rw\n31 24 0:27 /a\\134b /c\\040groups rw - cgroup2 none rw\n";
        let found = find(b"0::/a\\b/\xff\n", mounts).expect("a directory");
        assert_eq!(found.as_os_str().as_bytes(), b"/c groups/\xff");
    }
}
