//! Groups the modules that track what an attached worker needs to run a step: a valid lease, a free slot under `max_steps`, and the agent's
//! permission for that attempt (its *grant*).

pub(crate) mod grant;
pub(crate) mod lease;
pub(crate) mod places;
pub(crate) mod running;
pub(crate) mod table;
