//! The steps of plans, as in `../calls.py`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::time::Duration;

use rekindle_sdk::{Error, Result, attempt, idempotency_key};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::world::World;

pub(crate) const TIMEOUT: Duration = Duration::from_millis(300);
const DELAY: Duration = Duration::from_millis(500);

/// What goes wrong in a step and in its compensation.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Script {
    crash: String,
    pub(crate) trouble: String,
    troubles: usize,
    pub(crate) retries: u32,
    undo_errors: usize,
    error: String,
    is_lost_early: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) request: String,
    pub(crate) world: World,
    pub(crate) id: u32,
    pub(crate) script: Script,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Done {
    call: Call,
    pub(crate) receipt: String,
    unstorable: Option<Unstorable>,
}

#[derive(Deserialize)]
struct Unstorable;

impl Serialize for Unstorable {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("it is planned to be unstorable"))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("sold out")]
pub(crate) struct SoldOut;

impl Call {
    fn fail(&self, receipt: &str) -> Result<Done> {
        let is_lost = self.script.trouble == "lost";
        if !is_lost {
            self.world.note("raised", self.id, receipt)?;
        }
        Err(match self.script.error.as_str() {
            status if let Ok(status) = status.parse() => ureq::Error::StatusCode(status).into(),
            "own" => SoldOut.into(),
            "skip" => Error::not_executed().into(),
            "" if is_lost => io::Error::from(io::ErrorKind::ConnectionReset).into(),
            "" => io::Error::from(io::ErrorKind::ConnectionRefused).into(),
            other => other.into(),
        })
    }

    async fn crash_once(&self, place: &str) -> Result {
        if self.script.crash == place && self.world.is_among_first(1, "crash", self.id)? {
            self.world.request_kill()?;
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    fn receipt(&self, function: &str) -> Result<String> {
        let request = format!("{}|{function}", self.request);
        let key = if request.contains("urn:uuid:") {
            BuildHasherDefault::<DefaultHasher>::default().hash_one(&request).to_string()
        } else {
            idempotency_key()?
        };
        Ok(format!("{request}|{key}"))
    }

    async fn perform(self, function: &str) -> Result<Done> {
        let Call { world, id, script, .. } = self.clone();
        let receipt = self.receipt(function)?;
        self.crash_once("before").await?;
        let trouble = if world.is_among_first(script.troubles, "trouble", id)? { script.trouble.as_str() } else { "" };
        let is_last = attempt()? > script.retries;
        match trouble {
            "refuse" => return self.fail(&receipt),
            "lost" if script.is_lost_early => return self.fail(&receipt),
            "decline" if !world.values("effect", id)?.contains(&receipt.as_str().into()) => {
                return Err(Error::terminal("declined").into());
            }
            "late" => {
                world.note("sent", id, ())?;
                tokio::task::block_in_place(|| std::thread::sleep(DELAY));
            }
            _ => {}
        }
        world.note("effect", id, &receipt)?;
        match trouble {
            "reset" | "lost" => return self.fail(&receipt),
            "hang" => std::future::pending().await,
            "late" => {
                world.note("arrived", id, ())?;
                if is_last {
                    return Ok(Done { call: self, receipt, unstorable: None });
                }
            }
            "unstorable" => return Ok(Done { call: self, receipt, unstorable: Some(Unstorable) }),
            "slow" => tokio::time::sleep(DELAY).await,
            _ => {}
        }
        self.crash_once("after").await?;
        self.finish(receipt)
    }

    fn find(self) -> Result<Done> {
        let key = idempotency_key()?;
        let effects = self.world.values("effect", self.id)?;
        let receipt = effects.iter().filter_map(Value::as_str).find(|receipt| receipt.ends_with(&key));
        self.finish(receipt.ok_or_else(Error::not_executed)?.to_owned())
    }

    fn finish(self, receipt: String) -> Result<Done> {
        self.world.note("return", self.id, &receipt)?;
        Ok(Done { call: self, receipt, unstorable: None })
    }
}

#[rekindle_sdk::step]
pub(crate) async fn buy(call: Call) -> Result<Done> {
    call.perform("buy").await
}

#[rekindle_sdk::step]
pub(crate) async fn sell(call: Call) -> Result<Done> {
    call.perform("sell").await
}

pub(crate) fn look_up(call: Call) -> impl Future<Output = Result<Done>> {
    std::future::ready(call.find())
}

pub(crate) async fn reverse(Done { call, receipt, .. }: Done) -> Result {
    if call.world.is_among_first(call.script.undo_errors, "undo error", call.id)? {
        return Err("refused".into());
    }
    call.world.note("undo", call.id, receipt)?;
    call.crash_once("undo").await
}
