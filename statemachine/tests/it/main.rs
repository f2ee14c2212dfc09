//! Tests of the replicated state machine.

mod app_scripts;
mod fixture;
mod flow;
mod formats;
mod garbage;
mod history;
mod images;
mod layering;
mod layers;
mod levels;
mod limits;
mod reasons;
mod releases;
mod scale;
mod scripts;
mod secrets;
mod trace;
mod views;
