//! Converts the requests to cordon or drain an agent, or to declare it lost, to state machine commands, and parses request ids.

use rekindle_statemachine::command::{Command, Duty};
use rekindle_statemachine::ids::{AgentId, RequestId};

use super::closed::WireEnum;
use crate::status::RequestError;
use crate::v1;

/// A command with its request id, or why the request is invalid.
pub type Prepared = Result<(RequestId, Command), RequestError>;

/// The id of a request: 16 bytes.
pub fn request_id(bytes: &[u8]) -> Result<RequestId, RequestError> {
    bytes
        .try_into()
        .map(RequestId)
        .map_err(|_| RequestError::invalid(format!("a request id is 16 random bytes, this one has {}", bytes.len())))
}

/// Sets whether an agent is open, cordoned or draining.
pub fn cordon_agent(request: &v1::CordonAgentRequest) -> Result<Command, RequestError> {
    let duty = Duty::from_wire(request.duty).map_err(|error| RequestError::invalid(error.to_string()))?;
    Ok(Command::CordonAgent { agent: AgentId(request.agent.clone()), duty })
}

/// Declares an agent permanently lost.
pub fn lose_agent(request: &v1::LoseAgentRequest) -> Prepared {
    Ok((request_id(&request.request_id)?, Command::LoseAgent { agent: AgentId(request.agent.clone()) }))
}
