//! Decodes the log entries that earlier releases wrote in formats 1 to 4. Their commands have the current tags, and fewer fields.

use rekindle_model::encoding::bytes::{self, DecodeError};
use rekindle_model::ids::{AgentId, AgentInstance, EntryTime, Generation, NodeId, RequestId, StoreId};
use rekindle_protocol::history::History;
use serde::de::DeserializeOwned;

use super::{v1, v2, v3, v4};
use crate::command::{AgentReport, Command};

const REGISTER_PROTOCOL: u32 = 0;
const START_SESSION: u32 = 1;
const CANCEL_SESSION: u32 = 2;
const REGISTER_AGENT: u32 = 3;
const REPORT_FAILURE: u32 = 5;
const REPORT_POSITION: u32 = 6;
const ACKNOWLEDGE_RESTORE: u32 = 7;
const FINISH_ROLE: u32 = 8;
const STORE_CHECKPOINT: u32 = 9;
const DELETE_SESSION: u32 = 10;
const DELETE_PROTOCOL: u32 = 11;
const LOSE_AGENT: u32 = 14;

/// An entry of formats 1 to 4.
#[derive(Debug)]
pub struct Entry<'a> {
    pub time: EntryTime,
    pub proposer: NodeId,
    pub request: Option<RequestId>,
    pub command: Stored<'a>,
}

/// The command of such an entry.
#[derive(Debug)]
pub enum Stored<'a> {
    Deployment(Box<Command>),
    /// These formats have no labels and no capacity.
    RegisterAgent {
        agent: AgentId,
        instance: AgentInstance,
        address: String,
        store: StoreId,
    },
    /// A command whose encoding has not changed since.
    Current(&'a [u8]),
}

/// Decodes the body of an entry in one of the [`VERSIONS`](super::VERSIONS).
pub fn decode(version: u8, body: &[u8]) -> Result<Entry<'_>, DecodeError> {
    let mut reader = Reader { version, rest: body };
    let (time, proposer, request) = reader.read()?;
    let command = reader.command()?;
    bytes::decode::<()>(reader.rest)?;
    Ok(Entry { time, proposer, request, command })
}

/// Reads fields in their stored order.
struct Reader<'a> {
    version: u8,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn read<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) = bytes::decode_first(self.rest)?;
        self.rest = rest;
        Ok(value)
    }

    /// Reads a field that this version added. Earlier ones imply the value `before`.
    fn since<T: DeserializeOwned>(&mut self, version: u8, before: T) -> Result<T, DecodeError> {
        if self.version >= version { self.read() } else { Ok(before) }
    }

    fn history(&mut self) -> Result<History, DecodeError> {
        if self.version >= v3::VERSION { self.read() } else { self.read::<v2::History>().map(Into::into) }
    }

    fn command(&mut self) -> Result<Stored<'a>, DecodeError> {
        let whole = self.rest;
        let last_tag = match self.version {
            v1::VERSION => STORE_CHECKPOINT,
            v2::VERSION => DELETE_PROTOCOL,
            v3::VERSION => LOSE_AGENT,
            _ => u32::MAX,
        };
        let command = match self.read::<u32>()? {
            tag if tag > last_tag => return Err(DecodeError::Damaged(format!("no command has the tag {tag}"))),
            REGISTER_PROTOCOL if self.version < v3::VERSION => {
                Command::RegisterProtocol { image: self.read::<v2::Image>()?.into() }
            }
            START_SESSION => Command::StartSession {
                session: self.read()?,
                protocol: self.read()?,
                spec: match self.version {
                    v4::VERSION => self.read::<v4::SessionSpec>()?.into(),
                    v3::VERSION => self.read::<v3::SessionSpec>()?.into(),
                    _ => self.read::<v2::SessionSpec>()?.into(),
                },
                table: self.read()?,
                generation: self.since(v2::VERSION, Some(Generation::LEGACY))?,
                secret: self.since(v3::VERSION, None)?,
                from: Vec::new(),
            },
            CANCEL_SESSION => Command::CancelSession {
                session: self.read()?,
                generation: self.since(v3::VERSION, Generation::UNNAMED)?,
            },
            DELETE_SESSION => Command::DeleteSession {
                session: self.read()?,
                generation: self.since(v3::VERSION, Generation::UNNAMED)?,
            },
            REGISTER_AGENT => {
                let (agent, instance, address) = self.read()?;
                let store = self.since(v3::VERSION, StoreId::NONE)?;
                return Ok(Stored::RegisterAgent { agent, instance, address, store });
            }
            tag @ REPORT_FAILURE..=STORE_CHECKPOINT => Command::Report(self.report(tag)?),
            _ => {
                self.rest = &[];
                return Ok(Stored::Current(whole));
            }
        };
        Ok(Stored::Deployment(Box::new(command)))
    }

    fn report(&mut self, tag: u32) -> Result<AgentReport, DecodeError> {
        let session = self.read()?;
        let generation = self.since(v2::VERSION, Generation::UNNAMED)?;
        let (role, incarnation) = self.read()?;
        Ok(match tag {
            REPORT_FAILURE => AgentReport::ReportFailure {
                session,
                generation,
                role,
                incarnation,
                kind: self.read()?,
                cause: self.read()?,
                history: self.history()?,
                age_ms: self.read()?,
                stderr_tail: self.since(v4::VERSION, String::new())?,
            },
            REPORT_POSITION => {
                let recovery = self.read()?;
                let history = self.history()?;
                AgentReport::ReportPosition { session, generation, role, incarnation, recovery, history }
            }
            ACKNOWLEDGE_RESTORE => {
                let recovery = self.read()?;
                let revision = self.since(v2::VERSION, None)?;
                AgentReport::AcknowledgeRestore { session, generation, role, incarnation, recovery, revision }
            }
            FINISH_ROLE => {
                let history = self.history()?;
                let fault = self.since(v4::VERSION, None)?;
                AgentReport::FinishRole { session, generation, role, incarnation, history, fault }
            }
            _ => {
                let (after, steps) = self.read()?;
                let raised = self.since(v3::VERSION, None)?;
                let data = self.read::<Vec<u8>>()?.into();
                AgentReport::StoreCheckpoint { session, generation, role, incarnation, after, steps, raised, data }
            }
        })
    }
}
