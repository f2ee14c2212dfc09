//! Reads the released outputs of roles, which no failure can undo.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Serialize;
use serde_json::value::RawValue;

/// How often to poll for new outputs.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One output of a role.
#[derive(Clone, Debug, Serialize)]
pub struct RoleOutput {
    pub role: String,
    /// Numbers each role's outputs from 1.
    pub number: u64,
    pub data: Box<RawValue>,
    /// How many outputs directly before this one the cluster has already deleted.
    #[serde(skip)]
    pub missed: u64,
}

/// Gets each output of a session once.
pub struct Reader {
    session: String,
    generation: u64,
    /// The role to read; empty for all.
    role: String,
    /// The number of the last output read, by role.
    positions: BTreeMap<String, u64>,
    /// The session has ended.
    pub over: bool,
}

impl Reader {
    /// Reads all roles, or `only` one role after a given output number.
    pub fn new(session: &str, only: Option<(&str, u64)>) -> Self {
        let positions = only.iter().map(|&(role, after)| (role.to_owned(), after)).collect();
        let role = only.map(|(role, _)| role.to_owned()).unwrap_or_default();
        Reader { session: session.to_owned(), generation: 0, role, positions, over: false }
    }

    /// The next available outputs. Cancel-safe.
    pub async fn more(&mut self, client: &Client) -> Result<Vec<RoleOutput>> {
        let from = self.positions.iter().map(|(role, &after)| v1::OutputPlace { role: role.clone(), after }).collect();
        let (session, role) = (self.session.clone(), self.role.clone());
        let read =
            client.read_outputs(v1::ReadOutputsRequest { session, generation: self.generation, role, from }).await?;
        (self.generation, self.over) = (read.generation, read.over);
        let given = |v1::GivenOut { role, number, data }| {
            let missed = number
                .saturating_sub(self.positions.insert(role.clone(), number).unwrap_or_default().saturating_add(1));
            Ok(RoleOutput { role, number, data: RawValue::from_string(data)?, missed })
        };
        read.outputs.into_iter().map(given).collect()
    }

    /// All remaining outputs of a session that emits no more.
    pub async fn rest(&mut self, client: &Client) -> Result<Vec<RoleOutput>> {
        let mut all = Vec::new();
        loop {
            let more = self.more(client).await?;
            if more.is_empty() {
                return Ok(all);
            }
            all.extend(more);
        }
    }
}

impl RoleOutput {
    /// A sentence about the deleted outputs before this one, if any.
    pub fn gap(&self) -> Option<String> {
        let RoleOutput { role, number, missed, .. } = self;
        let role = crate::terminal::output::shown(role);
        (*missed > 0).then(|| format!("outputs {} to {} of {role} were deleted", number - missed, number - 1))
    }
}
