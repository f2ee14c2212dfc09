//! Generates a typestate API for one role's workers, in which only what the protocol allows can be written.
//!
//! Each state of the role's machine becomes a class (Python) or a struct (Rust) whose methods are the possible next
//! events, and each returns the next state. A type checker therefore rejects a worker that violates the protocol. The
//! code builds on the libraries in `clients/`.
//!
//! Invariants
//! * the same machine generates the same text;
//! * the output is syntactically valid, whatever the protocol's roles, labels and types are called;
//! * the names of states and events depend on their messages, not on their position, so an edit elsewhere in the
//!   protocol leaves them unchanged unless it causes a collision.

mod layout;
mod model;
pub mod names;
mod python;
mod rust;
mod shapes;
pub mod typescript;

use crate::image::{Image, RoleId};
use crate::recovery::policy::Mode;

pub use shapes::{Shape, Types};

use model::Model;

/// The target languages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// Python 3.9, for mypy.
    Python,
    /// Rust, in the format of rustfmt.
    Rust,
}

impl Language {
    /// The file extension.
    pub fn extension(self) -> &'static str {
        match self {
            Language::Python => "py",
            Language::Rust => "rs",
        }
    }
}

/// The parameters of code generation.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The role to generate code for.
    pub role: RoleId,
    pub language: Language,
    /// The role's recovery mode, which determines the states that a process can start in. Each gets a handler.
    pub mode: Mode,
    /// The one-line command that regenerates the code.
    pub command: &'a str,
}

/// The code for a role of a protocol. `None` if the protocol has no such role.
pub fn generate(image: &Image, types: &Types, request: &Request<'_>) -> Option<String> {
    let model = Model::new(image, types, request.role, request.mode)?;
    Some(match request.language {
        Language::Python => python::module(&model, request.command),
        Language::Rust => rust::module(&model, request.command),
    })
}

/// The name under which a role's module is imported. Unique among the roles of a protocol.
pub fn module_name(image: &Image, role: RoleId) -> String {
    let mut taken = names::Names::default();
    let mut name = |id| {
        let of_role = format!("{}_{}", names::snake(&image.name), names::snake(image.role_name(id)));
        taken.claim(&names::unreserved(&of_role, "protocol"))
    };
    image.role_ids().take(role.index()).for_each(|id| drop(name(id)));
    name(role)
}
