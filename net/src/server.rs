//! What every server of the project is bounded by, whoever calls it.
//!
//! * [`incoming`]: how many connections there are, and how soon one has to begin to speak.
//! * [`slots`]: which connections stay when there are too many.
//! * [`request_limits`]: how much memory messages take that have not arrived whole.

pub mod incoming;
pub mod request_limits;
pub mod slots;
