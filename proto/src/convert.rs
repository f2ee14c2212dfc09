//! Between wire and domain: requests become commands, state becomes views, causes become sentences, values of closed sets
//! become numbers and are read back, saved sessions become messages and are read back.

pub mod apps;
pub mod cause;
pub mod closed;
pub mod disk;
pub mod outputs;
pub mod request;
pub mod rollbacks;
pub mod saved;
pub mod timeline;
pub mod token;
pub mod view;
