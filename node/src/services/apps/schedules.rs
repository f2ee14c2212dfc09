//! The schedules of apps: their times, the leader's index of next ticks, and the calls of clients.

pub(super) mod agenda;
pub(super) mod control;
pub(super) mod listing;
pub(super) mod setting;
pub(super) mod times;
mod zones;
