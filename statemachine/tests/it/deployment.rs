//! The engine for deployment files.

mod garbage;
mod images;
mod limits;
mod reasons;
mod scale;
mod scripts;
mod secrets;
mod views;
