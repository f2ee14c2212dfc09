//! Embeds files of the repository in the binary, such as the SDKs' sources and the project templates. `build.rs` lists them.

use rekindle_agent::python::Files;

/// The Python package, for interpreters in which it is not installed.
pub(crate) static PYTHON_PACKAGE: Files = include!(concat!(env!("OUT_DIR"), "/python_package.rs"));

/// Declares the extras of the Python package.
pub(crate) static PYTHON_PROJECT: &str = include_str!("../../clients/python/pyproject.toml");

/// The source of the TypeScript SDK.
pub(crate) static TYPESCRIPT_PACKAGE: Files = include!(concat!(env!("OUT_DIR"), "/typescript_package.rs"));

/// The Rust SDK and the crates that it needs, by name.
pub(crate) static RUST_CRATES: &[(&str, Files)] = include!(concat!(env!("OUT_DIR"), "/rust_crates.rs"));

/// The manifest from which those crates inherit.
pub(crate) static RUST_WORKSPACE: &str = include_str!("../../Cargo.toml");

/// The directories of `cli/templates` and some examples, by name.
pub(crate) static TEMPLATES: &[(&str, Files)] = include!(concat!(env!("OUT_DIR"), "/templates.rs"));

/// The `AGENTS.md` of a new project, for each language.
pub(crate) static PYTHON_RULES: &str = include_str!("../templates/AGENTS.python.md");
pub(crate) static RUST_RULES: &str = include_str!("../templates/AGENTS.rust.md");
pub(crate) static TYPESCRIPT_RULES: &str = include_str!("../templates/AGENTS.typescript.md");
