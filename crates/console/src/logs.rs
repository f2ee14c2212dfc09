//! Reads a session's worker logs from the agents that store them.
//!
//! Invariants
//! * at most one page per process is buffered, so a log of any length can be read;
//! * an unresponsive agent delays the others only briefly, and is reported;
//! * following a session includes every process that starts later, on any agent.

mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use tokio::time::{Instant, sleep};

pub use self::merge::LogContent;
use self::merge::{Merge, Process};
use crate::exit;

/// How long to retry an agent that does not answer: it reconnects within this time after a leader change.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between requests to an agent that did not answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How often a followed session is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How long to wait for further worker logs after the session has ended.
const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The most processes in one request.
const MAX_PROCESSES_PER_REQUEST: usize = 64;

/// Selects which worker logs of a session to read.
#[derive(Clone, Debug, Default)]
pub struct LogQuery {
    /// All roles if none is named.
    pub roles: Vec<String>,
    /// Read each role's previous process instead of its newest.
    pub previous: bool,
    /// Read only this many of the last lines of each existing process.
    pub tail: Option<u64>,
}

/// How long a session is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Until it ends.
    Ended,
    /// Until it ends or is paused.
    Paused,
}

/// A log line, or a gap in the log, of one worker process.
#[derive(Debug)]
pub struct LogEntry {
    pub role: String,
    pub incarnation: u64,
    /// The agent that stores the log.
    pub agent: String,
    pub content: LogContent,
}

/// Reads logs.
pub struct Reader {
    client: Client,
    session: String,
    wanted: LogQuery,
    /// The session as it was last seen.
    seen: v1::ListLogsReply,
    /// Each role's newest incarnation when the reader was opened.
    newest: BTreeMap<u32, u64>,
    merge: Merge,
    /// The agents that did not respond to the last request.
    silent: BTreeSet<String>,
}

impl Reader {
    /// Finds the processes whose logs are requested.
    pub async fn open(client: Client, session: &str, wanted: LogQuery) -> Result<Self> {
        let mut reader = Reader {
            client,
            session: session.to_owned(),
            wanted,
            seen: v1::ListLogsReply::default(),
            newest: BTreeMap::new(),
            merge: Merge::default(),
            silent: BTreeSet::new(),
        };
        let deadline = Instant::now() + AGENT_TIMEOUT;
        loop {
            reader.seen = reader.list(true).await?;
            if reader.seen.agents.iter().all(|agent| !agent.silent) || Instant::now() > deadline {
                break;
            }
            sleep(RETRY_INTERVAL).await;
        }
        reader.check_roles()?;
        reader.choose()?;
        Ok(reader)
    }

    /// The session's generation.
    pub fn generation(&self) -> u64 {
        self.seen.generation
    }

    /// The next entry in time order; `None` if there is none for now.
    pub async fn next(&mut self) -> Result<Option<LogEntry>> {
        loop {
            let wanted = self.merge.wanted();
            if wanted.is_empty() {
                break;
            }
            for (agent, places) in wanted {
                self.read(agent, places).await?;
            }
        }
        let said = self.merge.pop().map(|((role, incarnation), agent, content)| {
            let role = self.name(role).to_owned();
            LogEntry { role, incarnation, agent, content }
        });
        Ok(said)
    }

    /// Passes each stored log entry to `emit`, then each new one as it arrives. Stops when `emit` returns `false`.
    pub async fn follow(&mut self, until: Until, mut emit: impl FnMut(&LogEntry) -> Result<bool>) -> Result<()> {
        let (mut told, mut over_since) = (BTreeSet::new(), None);
        loop {
            while let Some(said) = self.next().await? {
                if !emit(&said)? {
                    return Ok(());
                }
            }
            let unheard: BTreeSet<String> = self.unheard().collect();
            unheard.difference(&told).for_each(|what| crate::terminal::stderr_log::say(&format!("warning: {what}")));
            told = unheard;
            if self.is_over(until)? {
                let since = *over_since.get_or_insert_with(Instant::now);
                if self.merge.is_complete() || since.elapsed() > LOG_DRAIN_TIMEOUT {
                    return Ok(());
                }
            }
            sleep(POLL_INTERVAL).await;
            self.refresh().await?;
        }
    }

    /// One sentence for each unresponsive agent whose logs are missing.
    pub fn unheard(&self) -> impl Iterator<Item = String> {
        self.silent.iter().filter_map(|agent| {
            let hosted = |(number, role): &(u32, &v1::LoggedRole)| {
                role.agent == *agent && !self.merge.has_all_of((*number, role.incarnation))
            };
            let hosted = (0..).zip(&self.seen.roles).filter(hosted).map(|(number, _)| number);
            let roles: BTreeSet<u32> = hosted.chain(self.merge.incomplete_roles(agent)).collect();
            let names = roles.iter().map(|role| self.name(*role)).filter(|name| self.wants(name));
            let names: Vec<_> = names.map(|name| format!("`{name}`")).collect();
            let names = names.join(", ");
            (!names.is_empty()).then(|| format!("logs of {names} are missing: agent `{agent}` does not respond"))
        })
    }

    fn name(&self, role: u32) -> &str {
        let role = usize::try_from(role).ok().and_then(|role| self.seen.roles.get(role));
        role.map_or("?", |role| &role.name)
    }

    fn wants(&self, role: &str) -> bool {
        self.wanted.roles.is_empty() || self.wanted.roles.iter().any(|wanted| wanted == role)
    }

    fn check_roles(&self) -> Result<()> {
        let known = |wanted: &&String| self.seen.roles.iter().any(|role| role.name == **wanted);
        let Some(role) = self.wanted.roles.iter().find(|wanted| !known(wanted)) else { return Ok(()) };
        let roles: Vec<_> = self.seen.roles.iter().map(|role| role.name.as_str()).collect();
        let (session, roles) = (&self.session, roles.join(", "));
        Err(exit::usage(format!("--role: session `{session}` has no role `{role}`\nhint: its roles are {roles}")))
    }

    async fn list(&mut self, everywhere: bool) -> Result<v1::ListLogsReply> {
        let (session, generation) = (self.session.clone(), self.seen.generation);
        let reply = self.client.list_logs(v1::ListLogsRequest { session, generation, everywhere }).await?;
        for agent in &reply.agents {
            if agent.silent {
                self.silent.insert(agent.agent.clone());
            } else {
                self.silent.remove(&agent.agent);
            }
        }
        Ok(reply)
    }

    /// Selects the first process to read for each role.
    fn choose(&mut self) -> Result<()> {
        let mut found = 0;
        for (number, role) in (0..).zip(&self.seen.roles) {
            let mut processes: Vec<_> = processes(&self.seen).filter(|(_, log)| log.role == number).collect();
            processes.sort_by_key(|(_, log)| log.incarnation);
            // If the role's agent does not respond, the newest known process may not be the role's current one.
            let newest =
                processes.pop_if(|(_, log)| log.incarnation == role.incarnation || !self.silent.contains(&role.agent));
            let before = if self.silent.contains(&role.agent) { role.incarnation.saturating_sub(1) } else { 0 };
            self.newest.insert(number, newest.map_or(before, |(_, log)| log.incarnation));
            let chosen = if self.wanted.previous { processes.pop() } else { newest };
            let Some((agent, log)) = chosen.filter(|_| self.wants(&role.name)) else { continue };
            let from = self.wanted.tail.map_or(1, |tail| log.next.saturating_sub(tail).max(log.first));
            self.merge.add((log.role, log.incarnation), agent, from);
            found += 1;
        }
        if self.wanted.previous && found == 0 && self.silent.is_empty() {
            let session = &self.session;
            bail!(
                "no earlier process is known for any role of session `{session}`\n\
                 hint: omit --previous to see the logs of the latest processes"
            );
        }
        Ok(())
    }

    /// Reads the next page from one agent.
    async fn read(&mut self, agent: String, mut places: Vec<v1::LogPlace>) -> Result<()> {
        // The rest are read in the next round.
        places.truncate(MAX_PROCESSES_PER_REQUEST);
        let timeout = if self.silent.contains(&agent) { Duration::ZERO } else { AGENT_TIMEOUT };
        let deadline = Instant::now() + timeout;
        let (session, generation) = (self.session.clone(), self.seen.generation);
        let request = v1::ReadLogsRequest { session, generation, agent, from: places };
        loop {
            let answer = self.client.read_logs(request.clone()).await?;
            // An agent that is shutting down may respond with no processes.
            if !answer.silent && !answer.processes.is_empty() {
                self.silent.remove(&request.agent);
                answer.processes.into_iter().for_each(|log| self.merge.take(log));
                return Ok(());
            }
            if Instant::now() >= deadline {
                self.merge.skip_agent(&request.agent);
                self.silent.insert(request.agent);
                return Ok(());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Polls for new log lines and new processes.
    async fn refresh(&mut self) -> Result<()> {
        let mut seen = self.list(self.is_over(Until::Ended)?).await?;
        if seen.roles != self.seen.roles {
            // A role that moved may have run on other agents in between.
            seen = self.list(true).await?;
        }
        self.seen = seen;
        for (agent, log) in processes(&self.seen) {
            let newest = self.newest.get(&log.role).copied().unwrap_or_default();
            if log.incarnation > newest && self.wants(self.name(log.role)) {
                self.merge.add((log.role, log.incarnation), agent, 1);
            }
        }
        let states = processes(&self.seen).map(|(_, log)| ((log.role, log.incarnation), (log.next, log.over)));
        let states: BTreeMap<Process, _> = states.collect();
        self.merge.refresh(&states);
        Ok(())
    }

    fn is_over(&self, until: Until) -> Result<bool> {
        Ok(match SessionPhase::from_wire(self.seen.phase)? {
            SessionPhase::Completed | SessionPhase::Failed | SessionPhase::Cancelled => true,
            SessionPhase::Paused => until == Until::Paused,
            SessionPhase::Starting | SessionPhase::Running | SessionPhase::Recovering => false,
        })
    }
}

fn processes(seen: &v1::ListLogsReply) -> impl Iterator<Item = (&str, &v1::ProcessLog)> {
    seen.agents.iter().flat_map(|agent| agent.processes.iter().map(|log| (agent.agent.as_str(), log)))
}
