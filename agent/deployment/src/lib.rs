//! The engine for deployment files, around its pure core (`rekindle-deployment-core`). It is frozen, and gets only fixes.
//!
//! * `session`: one actor per session; `inbox`: its inputs.
//! * `worker`: the tasks around a JSON-lines worker, and the signals of external roles.
//! * `channel`: the streams that carry messages between agents.
//! * `store`: the on-disk data of sessions with retention `durable`.

mod channel;
mod inbox;
mod pending;
mod session;
mod store;
mod worker;

pub use channel::carrier::{Carriers, MAX_MESSAGE_BYTES};
pub use pending::Pending;
pub use session::channel_service::ChannelService;
pub use session::host::Host;
pub use session::registry::{AgentMode, AgentStats, Sessions};
pub use store::free_space::SpaceMonitor;
pub use store::own_store::OwnStore;
pub use store::writer::Store;
pub use worker::{Versions, signals};
