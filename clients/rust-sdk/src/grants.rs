//! What permits an attached worker to run a step: its connection's lease, a place, and the attempt's grant.

pub(crate) mod grant;
pub(crate) mod lease;
pub(crate) mod places;
pub(crate) mod running;
pub(crate) mod table;
