//! Tests of the replicated state machine.

mod fixture;
mod flow;
mod formats;
mod garbage;
mod images;
mod layering;
mod layers;
mod levels;
mod limits;
mod scale;
mod scripts;
mod secrets;
mod trace;
mod views;
