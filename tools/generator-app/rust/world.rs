//! The external system on which steps act. `../world.py` describes it.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Once};
use std::time::{Duration, SystemTime};

use nix::sys::signal::{Signal, raise};
use rekindle_sdk::{Error, Result, idempotency_key};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::program::Op;

pub(crate) const TIMEOUT: Duration = Duration::from_millis(100);
const LIMITED_DURATION: Duration = Duration::from_millis(5);
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(20);

static PROCESS: LazyLock<String> = LazyLock::new(|| format!("{}-{}", std::process::id(), rand::random::<u32>()));

/// A role's access to its program's file.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct World {
    pub(crate) path: PathBuf,
    pub(crate) session: String,
    pub(crate) role: String,
}

/// The result of a step, with all that its compensation needs.
#[derive(Serialize, Deserialize)]
pub(crate) struct Done {
    world: World,
    id: u32,
    pub(crate) receipt: String,
}

fn append(path: &Path, line: &Value) -> Result {
    Ok(File::options().append(true).create(true).open(path)?.write_all(format!("{line}\n").as_bytes())?)
}

impl World {
    pub(crate) fn note(&self, event: &str, id: u32, value: impl Serialize) -> Result {
        let time = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64();
        append(&self.path, &json!([event, id, self.session, self.role, value, *PROCESS, time]))
    }

    pub(crate) fn values(&self, event: &str, id: u32) -> Result<Vec<Value>> {
        let (text, prefix) = (std::fs::read_to_string(&self.path)?, format!(r#"["{event}",{id},"{}","#, self.session));
        let lines = text.split_inclusive('\n').filter(|line| line.starts_with(&prefix) && line.ends_with('\n'));
        lines.map(|line| Ok(serde_json::from_str::<Value>(line)?[4].take())).collect()
    }

    /// Notes the event unless it has happened `count` times.
    pub(crate) fn is_among_first(&self, count: usize, event: &str, id: u32) -> Result<bool> {
        if count == 0 || self.values(event, id)?.len() >= count {
            return Ok(false);
        }
        self.note(event, id, ()).map(|()| true)
    }

    pub(crate) fn noise(&self, id: u32) -> Result<usize> {
        self.is_among_first(3, "noise", id)?;
        Ok(self.values("noise", id)?.len())
    }

    pub(crate) fn request_kill(&self) -> Result {
        static WATCHER: Once = Once::new();
        let order = self.path.with_file_name(format!("kill-{}", *PROCESS));
        WATCHER.call_once(|| {
            std::thread::spawn(move || {
                while !order.exists() {
                    std::thread::sleep(KILL_POLL_INTERVAL);
                }
                raise(Signal::SIGKILL)
            });
        });
        append(&self.path.with_file_name("kills"), &json!([*PROCESS, self.role]))
    }

    pub(crate) async fn act(self, op: Op, token: usize) -> Result<Done> {
        let (id, receipt) = (op.id, format!("{}/{token}/{}", op.id, idempotency_key()?));
        self.note("call", id, &receipt)?;
        if self.is_among_first(op.errors, "refusal", id)? {
            return Err("refused".into());
        }
        match op.timeout.as_deref() {
            Some("hang") if self.is_among_first(1, "hang", id)? => std::future::pending().await,
            Some("late") if self.is_among_first(1, "late", id)? => {
                tokio::task::block_in_place(|| std::thread::sleep(2 * TIMEOUT));
            }
            _ if op.limited => tokio::time::sleep(LIMITED_DURATION).await,
            _ => {}
        }
        let crashes = op.crash.is_some() && self.is_among_first(1, "crash", id)?;
        if !(crashes && op.crash.as_deref() == Some("before")) {
            self.note("effect", id, &receipt)?;
        }
        if crashes {
            self.request_kill()?;
            std::future::pending::<()>().await;
        }
        Ok(Done { world: self, id, receipt })
    }

    pub(crate) fn look_up(self, op: &Op, token: usize) -> Result<Done> {
        let (id, prefix) = (op.id, format!("{}/{token}/", op.id));
        self.note("lookup", id, format!("{prefix}{}", idempotency_key()?))?;
        if self.is_among_first(op.lookup_errors, "lookup error", id)? {
            return Err("no answer".into());
        }
        let (effects, undos) = (self.values("effect", id)?, self.values("undo", id)?);
        let live = effects.iter().filter(|effect| undos.iter().all(|undo| undo[0] != **effect));
        let receipt = live.filter_map(Value::as_str).find(|it| it.starts_with(&prefix));
        Ok(Done { world: self, id, receipt: receipt.ok_or_else(Error::not_executed)?.to_owned() })
    }
}

pub(crate) fn undo(Done { world, id, receipt }: Done) -> impl Future<Output = Result> {
    let key = idempotency_key();
    std::future::ready(key.map_err(Into::into).and_then(|key| world.note("undo", id, [receipt, key])))
}
