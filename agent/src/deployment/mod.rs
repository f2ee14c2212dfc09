//! The engine for deployment files, around its pure core (`rekindle-deployment-core`). It is frozen, and gets only fixes.
//!
//! * `session`: one actor per session; `inbox`: its inputs.
//! * `worker`: the tasks around a JSON-lines worker, and the signals of external roles.
//! * `channel`: the streams that carry messages between agents.
//! * `store`: the on-disk data of sessions with retention `durable`.

pub(crate) mod channel;
pub(crate) mod inbox;
pub(crate) mod session;
pub(crate) mod store;
pub(crate) mod worker;
