//! Saves a typed role's checkpoints, and decides where the role begins: at its first state, or at the loop that its checkpoint names.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::channel::Channel;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use crate::payload::Payload;

/// The second parameter of a typed role: the `Start` or the `Entry` of its generated module.
#[diagnostic::on_unimplemented(
    message = "a role cannot begin at `{Self}`",
    note = "its second parameter is `Start`, or `Entry<T>` if it takes checkpoints"
)]
pub trait Entrance: Sized {
    /// The name of the role or family in the protocol.
    const ROLE: &'static str;

    #[doc(hidden)]
    fn enter(launch: Launch) -> Result<Self, Error>;
}

/// Marks the states of a role that begins at `Start`. It could not resume from a checkpoint, so it cannot take one.
#[derive(Debug)]
pub enum NoCheckpoints {}

/// The value in a typed role's checkpoints: any serde type.
#[diagnostic::on_unimplemented(
    message = "a checkpoint cannot hold `{Self}`",
    note = "a role that takes checkpoints begins at `Entry<T>` instead of `Start`, where `T` is `Serialize` and `Deserialize`"
)]
pub trait Savable: Serialize + DeserializeOwned {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned> Savable for T {}

/// The stored form of a typed checkpoint.
#[derive(Serialize, Deserialize)]
struct Checkpoint<T> {
    /// The name of the state.
    head: String,
    value: T,
}

impl<Saved: Savable> Channel<Saved> {
    /// Offers a checkpoint at the head of a loop.
    pub async fn checkpoint(&self, head: &str, value: &Saved) -> Result<(), Error> {
        self.context.checkpoint(&Checkpoint { head: head.to_owned(), value }).await
    }
}

/// How a run of a role begins.
#[derive(Debug)]
pub enum Origin<Saved> {
    /// At the start of the protocol.
    Start,
    /// At the head of a loop, because a resize or an upgrade added the role.
    Joined,
    /// At the state of this name.
    Checkpoint(String, Saved),
}

impl<Saved> Origin<Saved> {
    /// The error of a role that has no state for this origin.
    pub fn refusal(self) -> Error {
        let problem = match self {
            Origin::Checkpoint(head, _) => format!(
                "the checkpoint was taken at the loop `{head}`, which this role no longer has\nhint: give the loop its old label"
            ),
            Origin::Start | Origin::Joined => {
                "the role joined a running session, but has no state in which to do so\nhint: begin at \
                `Entry`; if the role has several loops, write it with the methods of `Context`"
                    .to_owned()
            }
        };
        Error::new(ErrorKind::Usage, problem)
    }
}

/// Yields the only channel of a run.
#[derive(Debug)]
pub struct Launch(pub(super) Context);

impl Launch {
    /// For a role that takes no checkpoints.
    pub fn start(self, may_join: bool) -> Result<Channel<NoCheckpoints>, Error> {
        if self.0.restored::<Payload>()?.is_some() {
            let problem = "the role has a checkpoint, but begins at `Start`\nhint: begin at `Entry`, and take checkpoints through \
                the role's states instead of its `Context`";
            return Err(Error::new(ErrorKind::Usage, problem));
        }
        if self.0.joined() && !may_join {
            return Err(Origin::<NoCheckpoints>::Joined.refusal());
        }
        Ok(Channel::new(self.0))
    }

    /// For a role that takes checkpoints.
    pub fn resume<Saved: Savable>(self) -> Result<(Origin<Saved>, Channel<Saved>), Error> {
        self.0.instance.state().requests.progress.note_typed();
        let origin = match self.0.restored()? {
            Some(Checkpoint { head, value }) => Origin::Checkpoint(head, value),
            None if self.0.joined() => Origin::Joined,
            None => Origin::Start,
        };
        Ok((origin, Channel::new(self.0)))
    }
}
