//! The times of schedules, and the leader's index of their next ticks.

pub(super) mod agenda;
pub(crate) mod times;
pub(crate) mod zones;
