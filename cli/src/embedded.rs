//! Files of the repository that the binary carries. `build.rs` lists them.

use rekindle_agent::python::Files;

/// For interpreters in which the package is not installed.
pub(crate) static PYTHON_PACKAGE: Files = include!(concat!(env!("OUT_DIR"), "/python_package.rs"));

/// The directories of `cli/templates` and some examples, by name.
pub(crate) static TEMPLATES: &[(&str, Files)] = include!(concat!(env!("OUT_DIR"), "/templates.rs"));
