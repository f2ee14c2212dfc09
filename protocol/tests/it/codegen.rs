//! Tests of generated code: golden files, and properties that hold for any protocol.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod goldens;
mod properties;

use rekindle_protocol::codegen::{Language, Request, generate};
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::policy::Mode;

/// Generates a role's code and checks that generation is deterministic.
fn code(program: &Program, image: &Image, (role, mode): (RoleId, Mode), language: Language, command: &str) -> String {
    let types = program.payload_types();
    let request = Request { role, language, mode, command };
    let code = generate(image, &types, &request).unwrap();
    assert_eq!(Some(&code), generate(image, &types, &request).as_ref(), "the same again");
    code
}
