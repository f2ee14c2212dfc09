//! The RPCs that set, list and control schedules.

pub(super) mod control;
pub(super) mod listing;
pub(super) mod setting;
