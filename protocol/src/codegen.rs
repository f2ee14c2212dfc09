//! An API for the workers of one role, in which only what the protocol allows can be written down.
//!
//! Each state of the role's machine becomes a class (Python) or a struct (Rust) whose methods are the events that may come
//! next, and each event gives the next state. So a type checker refuses a worker that does not keep to the protocol. The code
//! rests on the libraries in `clients/`.
//!
//! Invariants
//! * the same machine gives the same text;
//! * whatever a protocol calls its roles, labels and types, the text is in the grammar of its language;
//! * the names of a state and of an event depend on what is said there, not on its place: an edit elsewhere in the protocol
//!   leaves them alone, unless it makes two of them alike.

mod layout;
mod model;
mod names;
mod python;
mod rust;
mod shapes;
pub mod typescript;

use crate::image::{Image, RoleId};
use crate::recovery::policy::Mode;

pub use shapes::Types;

use model::Model;

/// Languages in which code is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// Python 3.9, for mypy.
    Python,
    /// Rust, in the format of rustfmt.
    Rust,
}

impl Language {
    /// The ending of its files.
    pub fn extension(self) -> &'static str {
        match self {
            Language::Python => "py",
            Language::Rust => "rs",
        }
    }
}

/// What is asked for.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Whose worker it is.
    pub role: RoleId,
    /// In which language.
    pub language: Language,
    /// How the role recovers, which says where a process of it may begin: there is a handler for each such state.
    pub mode: Mode,
    /// How to do it again, in one line.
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

/// What the module of a role is called, as other modules import it. Roles of one protocol have different ones.
pub fn module_name(image: &Image, role: RoleId) -> String {
    let mut taken = names::Names::default();
    let mut name = |id| {
        let of_role = format!("{}_{}", names::snake(&image.name), names::snake(image.role_name(id)));
        taken.claim(&names::unreserved(&of_role, "protocol"))
    };
    image.role_ids().take(role.index()).for_each(|id| drop(name(id)));
    name(role)
}
