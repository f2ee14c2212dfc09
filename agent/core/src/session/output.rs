//! Defines the actions that a session requests from the engine that hosts it, such as creating or aborting a role's instance.

use bytes::Bytes;
use rekindle_model::directive::StreamEvent;
use rekindle_model::report::Report;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::ToWorker;

use crate::journal::Mark;

#[derive(Debug)]
pub(crate) enum Output {
    /// Create an instance of the role; frames for it follow.
    Launch(RoleId),
    Write(RoleId, ToWorker, Bytes),
    /// Carries the `abort` frame.
    Abort(RoleId, ToWorker),
    /// The instance has ended by itself.
    Ended(RoleId),
    /// The process may delete the attempt of this grant.
    Recorded {
        process: String,
        grant: String,
    },
    Report(Report),
    Stream(StreamEvent),
    /// A mark for the agent that runs the role's instance, if the instance is remote.
    Mark(RoleId, Mark),
}
