//! The web UI.

pub(crate) mod web;
mod web_apps;
