//! The public API. No test may depend on the working directory, which `kit::trials` changes.

mod baseline;
mod kit;
mod proxies;
