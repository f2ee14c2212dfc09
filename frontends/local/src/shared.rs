//! Lets processes share the local cluster of a project directory, which runs for as long as any of them uses it.
//!
//! File locks do all the coordination, so the kernel notices a killed user or server.
//!
//! | file | locked by |
//! |---|---|
//! | `users` | each user, shared. The server waits for the exclusive lock, and keeps it until it has exited |
//! | `running` | the server, which inherits the lock as its standard input |
//! | `starting` | the user that checks for a server and starts one |

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rekindle_files::{Links, ignore_missing};
use rekindle_launch::program;
use rekindle_net::encryption;
use serde::{Deserialize, Serialize};

const USERS: &str = "users";
const RUNNING: &str = "running";
const STARTING: &str = "starting";
/// Holds the [`Address`] once the server is ready. The Python client reads it too.
const ADDRESS: &str = "address.json";
const LOG: &str = "server.log";
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How to reach the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Address {
    pub directory: PathBuf,
    pub endpoints: Vec<String>,
    pub secret_file: PathBuf,
    /// The URL of the web UI. It contains the UI's key if the system cannot tell a connection's user.
    pub web: String,
}

/// A directory such as `.rekindle`. It also holds compiled TypeScript, so the cluster has a subdirectory.
#[derive(Clone, Debug)]
pub struct SharedDirectory {
    root: PathBuf,
}

impl SharedDirectory {
    pub fn at(root: &Path) -> Result<Self> {
        Ok(SharedDirectory { root: std::path::absolute(root).context("cannot read the current directory")? })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn data(&self) -> PathBuf {
        self.root.join("cluster")
    }

    /// Whether a cluster has ever run here.
    pub fn exists(&self) -> bool {
        self.data().join(RUNNING).exists()
    }

    pub fn is_running(&self) -> bool {
        File::open(self.data().join(RUNNING)).is_ok_and(|file| file.try_lock_shared().is_err())
    }

    /// Keeps the cluster from stopping until the result is dropped. Waits if the server is stopping.
    pub fn join(self) -> Result<User> {
        let data = self.data();
        rekindle_files::ensure_private_dir(&data, &[RUNNING], Links::Followed)
            .and_then(|()| fs::write(data.join(".gitignore"), "*\n"))
            .with_context(|| {
                format!(
                    "cannot use the directory {}\nhint: set REKINDLE_ENDPOINTS to a cluster, or REKINDLE_DIR to a \
                     writable directory",
                    data.display()
                )
            })?;
        let lock = self.locked(USERS, File::lock_shared)?;
        Ok(User { directory: self, lock, server: None })
    }

    /// For the server: lets the users connect.
    pub fn announce(&self, address: &Address) -> Result<()> {
        let file = self.data().join(ADDRESS);
        rekindle_files::replace(&file, &serde_json::to_vec(address)?)
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// For the server: blocks until the last user has left. New users then wait until this process has exited.
    pub fn wait_until_unused(&self) -> Result<()> {
        std::mem::forget(self.locked(USERS, File::lock)?);
        Ok(())
    }

    /// Removes the address of a server that is stopping or was killed.
    pub fn retract(&self) -> Result<()> {
        ignore_missing(fs::remove_file(self.data().join(ADDRESS))).context("cannot remove the old address")
    }

    fn address(&self) -> Option<Address> {
        serde_json::from_slice(&fs::read(self.data().join(ADDRESS)).ok()?).ok()
    }

    fn open(&self, name: &str) -> Result<File> {
        let path = self.data().join(name);
        rekindle_files::open_private(&path, File::options().read(true).append(true))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn locked(&self, name: &str, lock: fn(&File) -> std::io::Result<()>) -> Result<File> {
        let file = self.open(name)?;
        lock(&file).with_context(|| format!("cannot lock {}", self.data().join(name).display()))?;
        Ok(file)
    }

    fn spawn_server(&self) -> Result<Child> {
        self.retract()?;
        let log = self.open(LOG)?;
        log.set_len(0)?;
        Command::new(program::to_spawn())
            .arg0("rekindle")
            .args(["embedded", "--server", "--color", "never", "--dir", "."])
            .current_dir(&self.root)
            .envs(encryption::variable())
            .stdin(self.locked(RUNNING, File::lock)?)
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C for one user must not stop the cluster of the others.
            .process_group(0)
            .spawn()
            .context("cannot start the embedded cluster")
    }
}

/// One use of the cluster. Dropping the last one waits until the server has exited.
pub struct User {
    directory: SharedDirectory,
    lock: File,
    server: Option<Child>,
}

impl User {
    /// Starts the server unless it runs, and waits until it is ready.
    pub fn ensure_server(&mut self) -> Result<Address> {
        let _turn = self.directory.locked(STARTING, File::lock)?;
        let mut has_started = false;
        loop {
            if self.directory.is_running() {
                if let Some(address) = self.directory.address() {
                    return Ok(address);
                }
            } else if has_started {
                let log = fs::read_to_string(self.directory.data().join(LOG)).unwrap_or_default();
                let cause = log.trim().trim_start_matches("error: ");
                bail!("the cluster in {} did not start: {cause}", self.directory.root.display());
            } else {
                self.reap();
                self.server = Some(self.directory.spawn_server()?);
                has_started = true;
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn reap(&mut self) {
        if let Some(mut server) = self.server.take() {
            drop(server.wait());
        }
    }

    /// Only shared locks deny the exclusive lock and allow another shared one.
    fn has_other_users(&self) -> bool {
        let has_others = self.lock.try_lock().is_err() && self.lock.try_lock_shared().is_ok();
        drop(self.lock.unlock());
        has_others
    }
}

impl Drop for User {
    fn drop(&mut self) {
        drop(self.lock.unlock());
        while !self.has_other_users() {
            if !self.directory.is_running() {
                return self.reap();
            }
            sleep(POLL_INTERVAL);
        }
    }
}
