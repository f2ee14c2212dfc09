//! Processes of a run.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Runs a command to completion. An error includes its standard error.
pub fn done(command: &mut Command) -> Result<()> {
    output(command).map(|_| ())
}

/// Runs a command, and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// An exit that the harness did not cause.
#[derive(Debug)]
pub struct UnexpectedExit {
    /// When the exit was detected.
    pub at: Instant,
    /// When it was started again, if it was.
    pub back: Option<Instant>,
    /// How it ended.
    pub status: ExitStatus,
    /// A description for the report.
    pub text: String,
}

/// A program that is started, killed and started again.
#[derive(Debug)]
pub struct Process {
    /// Its name in the verdict.
    pub name: String,
    /// How often it was started.
    pub run: u32,
    log: PathBuf,
    child: Option<Child>,
    /// Whether it was asked to exit.
    dismissed: bool,
    ends: Vec<UnexpectedExit>,
    /// How many of `ends` preceded the current fault.
    held: usize,
}

impl Process {
    /// A process that is not started yet; its output goes to `log`.
    pub fn new(name: &str, log: PathBuf) -> Self {
        Process { name: name.to_owned(), run: 0, log, child: None, dismissed: false, ends: Vec::new(), held: 0 }
    }

    /// Starts the process.
    pub fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        if let Some(ended) = self.ends.last_mut() {
            ended.back.get_or_insert_with(Instant::now);
        }
        self.run += 1;
        self.dismissed = false;
        self.child = Some(child);
        Ok(())
    }

    /// Its process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether it is running. Records an unexpected exit.
    pub fn is_running(&mut self) -> Result<bool> {
        let Some(child) = &mut self.child else { return Ok(false) };
        if let Some(status) = child.try_wait()? {
            let text = format!("{} exited unexpectedly: {}", self.name, words(status));
            if !self.dismissed || !status.success() {
                self.ends.push(UnexpectedExit { at: Instant::now(), back: None, status, text });
            }
            self.child = None;
        }
        Ok(self.child.is_some())
    }

    /// Kills it. Returns whether it was running.
    pub fn kill(&mut self) -> Result<bool> {
        if !self.is_running()? {
            return Ok(false);
        }
        let Some(mut child) = self.child.take() else { return Ok(false) };
        child.kill()?;
        let status = child.wait()?;
        Ok(status.signal() == Some(Signal::SIGKILL as i32))
    }

    /// Sends SIGTERM, as an operator would.
    pub fn dismiss(&mut self) -> Result<()> {
        self.dismissed = true;
        self.signal(Signal::SIGTERM)
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} is not running", self.name))?;
        kill(Pid::from_raw(i32::try_from(pid)?), signal)?;
        Ok(())
    }

    /// Marks the start of a fault, so that earlier exits are not attributed to it.
    pub fn hold_ends(&mut self) -> Result<()> {
        self.is_running()?;
        self.held = self.ends.len();
        Ok(())
    }

    /// Removes and returns the exits since [`Self::hold_ends`].
    pub fn take_ends(&mut self) -> Vec<UnexpectedExit> {
        self.ends.split_off(self.held)
    }

    /// Removes and returns all exits that were not attributed to a fault.
    pub fn take_all_ends(&mut self) -> Vec<UnexpectedExit> {
        self.held = 0;
        self.take_ends()
    }
}

/// Kills the process, so that a run leaves none behind and deletes no directory that one still uses.
impl Drop for Process {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Fails only if it has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn words(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => status.to_string(),
    }
}

/// State of a process's threads, as letters of `/proc`: `T` stopped, `D` waits for a disk.
pub fn thread_states(pid: u32) -> Vec<char> {
    let Ok(tasks) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return Vec::new() };
    tasks.flatten().filter_map(|task| state(&task.path().join("stat"))).collect()
}

fn state(stat: &Path) -> Option<char> {
    let text = std::fs::read_to_string(stat).ok()?;
    // The command name is in parentheses and may itself contain any character, so split at the last one.
    text.rsplit_once(')')?.1.trim_start().chars().next()
}

/// The id of a child of this process.
pub fn child_of(parent: u32) -> Option<u32> {
    let line = format!("\nPPid:\t{parent}\n");
    let is_child =
        |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|it| it.contains(&line));
    find(&[]).into_iter().find(is_child)
}

/// The ids of the processes whose arguments include all of `words`.
pub fn find(words: &[&str]) -> Vec<u32> {
    let Ok(processes) = std::fs::read_dir("/proc") else { return Vec::new() };
    let pids = processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut found: Vec<u32> = pids
        .filter(|pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let arguments: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
            words.iter().all(|word| arguments.iter().any(|argument| argument == word))
        })
        .collect();
    found.sort_unstable();
    found
}
