//! Authentication, authorization and hostile input.

mod attacks;
mod authentication;
mod files;
mod tls;
pub(crate) mod tokens;
