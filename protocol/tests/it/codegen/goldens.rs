//! Golden files: `NAME.scr` in `testdata/codegen` with one role's code in both languages, and the modules of an
//! example.
//!
//! After a change, run `make bless` and review the diff.

use std::path::{Path, PathBuf};

use rekindle_protocol::codegen::{Language, module_name};
use rekindle_protocol::recovery::policy::Mode;

use super::code;

/// Compares a role's generated code with its golden file.
fn check(source: &Path, folder: &Path, (role, mode): (&str, Mode), language: Language, command: &str) {
    let read = &mut |path: &str| std::fs::read_to_string(path).ok();
    let program =
        rekindle_protocol::load(source.to_str().unwrap(), &[], read).unwrap_or_else(|report| panic!("{report}"));
    let image = program.compile(None).unwrap_or_else(|report| panic!("{report}"));
    let role = image.role(role).unwrap();
    let golden = folder.join(module_name(&image, role)).with_extension(language.extension());
    let code = code(&program, &image, (role, mode), language, command);
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&golden, &code).unwrap();
    }
    let expected = std::fs::read_to_string(&golden).unwrap_or_default();
    assert_eq!(code, expected, "{}", golden.display());
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

#[test]
fn every_golden_holds() {
    let folder = root().join("testdata/codegen");
    for (name, role, mode) in [
        ("shop", "Customer", Mode::Checkpoint),
        ("shop", "Seller", Mode::Stateless),
        ("hard_names", "type", Mode::Restart),
        ("parts", "A", Mode::Replay),
    ] {
        for (language, lang) in [(Language::Python, "python"), (Language::Rust, "rust")] {
            let mode_name = serde_json::to_value(mode).unwrap();
            let mode_name = mode_name.as_str().unwrap();
            let command =
                format!("rekindle protocol codegen {name}.scr --role {role} --lang {lang} --mode {mode_name} -d .");
            check(&folder.join(format!("{name}.scr")), &folder, (role, mode), language, &command);
        }
    }
}

#[test]
fn the_calculator_modules_match_their_protocol() {
    let folder = root().join("../examples/deployment-files/calculator");
    for (role, mode) in [("C", Mode::Restart), ("A", Mode::Replay), ("K", Mode::Stateless)] {
        let command = format!("rekindle protocol codegen ../calculator.toml --role {role} --lang rust -d .");
        check(&folder.join("calculator.scr"), &folder.join("src"), (role, mode), Language::Rust, &command);
    }
}

/// The Python library's tests use this module to play a role.
#[test]
fn the_python_library_module_matches_its_protocol() {
    let command = "rekindle protocol codegen ../../../examples/deployment-files/booking-python/booking.scr \
        --role A --lang python -d .";
    let source = root().join("../examples/deployment-files/booking-python/booking.scr");
    check(&source, &root().join("../clients/python/tests"), ("A", Mode::Checkpoint), Language::Python, command);
}
