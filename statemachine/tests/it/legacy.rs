//! The frozen rules with which the logs of deployment sessions replay.

mod garbage;
mod images;
mod limits;
mod reasons;
mod scale;
mod scripts;
mod secrets;
mod views;
