//! `protocol codegen`: type checkers accept correct workers and reject incorrect ones with a useful error. Tests are
//! skipped with a notice if the checker is missing.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rekindle_testkit::skip;
use tempfile::TempDir;

use crate::harness::support::{finish, rekindle, root};

/// Generates the code for a role of the booking example into a directory, and returns the file's name.
fn generate(folder: &Path, role: &str, language: &str) -> String {
    let source = root().join("examples/deployment-files/booking-python/booking.toml");
    let mut command = rekindle(["protocol", "codegen", "--role", role, "--lang", language, "-d"]);
    let output = finish(command.arg(folder).arg(source));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Runs a tool and returns its success and output, or `None` if it is not installed.
fn says(tool: &mut Command) -> Option<(bool, String)> {
    match tool.output() {
        Ok(Output { status, stdout, stderr }) => {
            Some((status.success(), String::from_utf8_lossy(&stdout).into_owned() + &String::from_utf8_lossy(&stderr)))
        }
        Err(error) => {
            skip(&format!("{}: {error}", tool.get_program().display()));
            None
        }
    }
}

const SHOP: &str = r"from booking_b import End, Order, ReceiveOrderOrBye, Role, State


class Shop(Role):
    def receive_order_or_bye(self, at: ReceiveOrderOrBye) -> State:
        message = at.receive()
        if isinstance(message, Order):
            return message.then.send_price(3 * message.item)
        return message.then


Shop().play()
";

#[test]
fn mypy_accepts_correct_workers_and_rejects_wrong_ones() {
    let folder = TempDir::new().expect("a folder");
    generate(folder.path(), "B", "python");
    let mut runs = 0;
    let mut mypy = |program: &str| {
        // Vary the size, because mypy's cache treats a file of the same size, written in the same second, as unchanged.
        runs += 1;
        fs::write(folder.path().join("shop.py"), program.to_owned() + &"\n".repeat(100 * runs)).expect("writable");
        let mut command = Command::new("python3");
        command.args([
            "-m",
            "mypy",
            "--strict",
            "--no-error-summary",
            "--cache-dir",
            "cache",
            "shop.py",
            "booking_b.py",
        ]);
        says(command.current_dir(&folder).env("MYPYPATH", root().join("clients/python")))
    };
    let Some((accepted, text)) = mypy(SHOP) else { return };
    if text.contains("No module named mypy") {
        return skip("there is no mypy; `pip install mypy` brings it");
    }
    assert!(accepted, "{text}");
    let answers = "return message.then.send_price(3 * message.item)";
    for (right, wrong, error) in [
        (
            answers,
            "return message.then",
            r#"Incompatible return value type (got "SendPrice", expected "ReceiveOrderOrBye | End")"#,
        ),
        (answers, "return message.then.send_price('a lot')", r#"has incompatible type "str"; expected "float""#),
        (
            answers,
            "return message.then.send_prize(3)",
            r#""SendPrice" has no attribute "send_prize"; maybe "send_price"?"#,
        ),
        (answers, "return message.then.receive()", r#""SendPrice" has no attribute "receive""#),
        (answers, "message.then.send_price(3)", r#"expected "ReceiveOrderOrBye | End""#),
        (
            "if isinstance(message, Order)",
            "if True",
            r#"Item "Bye[End]" of "Order[SendPrice] | Bye[End]" has no attribute "item""#,
        ),
        ("        return message.then\n", "", "Missing return statement"),
        (
            "def receive_order_or_bye",
            "def receive_order",
            r#"Cannot instantiate abstract class "Shop" with abstract attribute "receive_order_or_bye""#,
        ),
    ] {
        assert!(SHOP.contains(right), "{right}");
        let (accepted, text) = mypy(&SHOP.replace(right, wrong)).expect("it was there");
        assert!(!accepted && text.contains(error), "`{wrong}` should give `{error}`:\n{text}");
    }
}

const RUST_SHOP: &str = r"mod booking_b;

use booking_b::{OrderOrBye, ReceiveOrderOrBye, Role, State};
use rekindle_worker::typed::{Connection, Failure};

struct Shop(());

impl Role for Shop {
    type Saved = ();

    fn saved(&mut self) -> &mut () {
        &mut self.0
    }

    fn receive_order_or_bye(&mut self, at: ReceiveOrderOrBye) -> Result<State, Failure> {
        match at.receive()? {
            OrderOrBye::Order(item, at) => Ok(at.send_price(3.0 * item)?.into()),
            OrderOrBye::Bye(end) => Ok(end.into()),
        }
    }
}

fn main() -> Result<(), Failure> {
    booking_b::play(Shop(()), Connection::from_stdio()?)
}
";

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("an entry").path())
}

/// Cargo's output folders, `build/PACKAGE/HASH/out`. This test binary is in one of them.
fn output_folders() -> Vec<PathBuf> {
    let own = std::env::current_exe().expect("a path");
    let packages = entries(own.ancestors().nth(4).expect("Cargo's build folder"));
    packages.flat_map(|package| entries(&package)).map(|unit| unit.join("out")).collect()
}

/// The most recent build of the worker library.
fn library(folders: &[PathBuf]) -> PathBuf {
    let files = folders.iter().flat_map(|folder| entries(folder)).filter(|path| {
        let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        name.starts_with("librekindle_worker-") && path.extension().is_some_and(|extension| extension == "rlib")
    });
    let age = |path: &PathBuf| path.metadata().and_then(|found| found.modified()).expect("a time");
    files.max_by_key(age).expect("a dependency of these tests")
}

#[test]
fn rustc_accepts_correct_workers_and_rejects_wrong_ones() {
    let folder = TempDir::new().expect("a folder");
    generate(folder.path(), "B", "rust");
    let outputs = output_folders();
    let library = library(&outputs);
    let rustc = |program: &str| {
        fs::write(folder.path().join("shop.rs"), program).expect("writable");
        let mut command = Command::new("rustc");
        command.args(["--edition", "2021", "--emit", "metadata", "-D", "warnings", "shop.rs"]);
        command.args(outputs.iter().map(|folder| format!("-Ldependency={}", folder.display())));
        command.arg("--extern").arg(format!("rekindle_worker={}", library.display()));
        says(command.current_dir(&folder))
    };
    let Some((accepted, text)) = rustc(RUST_SHOP) else { return };
    assert!(accepted, "{text}");
    let answers = "Ok(at.send_price(3.0 * item)?.into())";
    for (right, wrong, error) in [
        (answers, "Ok(at.into())", "State: From<SendPrice>` is not satisfied"),
        (answers, "Ok(at.send_price(\"a lot\")?.into())", "expected `f64`, found `&str`"),
        (answers, "Ok(at.receive()?.into())", "no method named `receive` found for struct `SendPrice`"),
        (answers, "{ at.send_price(3.0)?; Ok(at.send_price(item)?.into()) }", "use of moved value: `at`"),
        ("            OrderOrBye::Bye(end) => Ok(end.into()),\n", "", "pattern `OrderOrBye::Bye(_)` not covered"),
        ("fn receive_order_or_bye", "fn receive_order", "missing: `receive_order_or_bye`"),
    ] {
        assert!(RUST_SHOP.contains(right), "{right}");
        let (accepted, text) = rustc(&RUST_SHOP.replace(right, wrong)).expect("it was there");
        assert!(!accepted && text.contains(error), "`{wrong}` should give `{error}`:\n{text}");
    }
}

#[test]
fn the_first_line_has_the_command_to_regenerate_the_file() {
    let folder = TempDir::new().expect("a folder");
    fs::create_dir(folder.path().join("src")).expect("writable");
    for file in ["booking.scr", "booking.toml"] {
        fs::copy(root().join("examples/deployment-files/booking-python").join(file), folder.path().join(file))
            .expect("copied");
    }
    let arguments = ["protocol", "codegen", "booking.toml", "--role", "A", "--lang", "rust", "-d", "src"];
    let output = finish(rekindle(arguments).current_dir(&folder));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "src/booking_a.rs\n", "{output:?}");
    let code = fs::read_to_string(folder.path().join("src/booking_a.rs")).expect("written");
    let again =
        code.lines().next().and_then(|line| line.strip_prefix("// Generated by: rekindle ")).expect("a command");
    fs::remove_file(folder.path().join("src/booking_a.rs")).expect("there");
    let output = finish(rekindle(again.split(' ')).current_dir(folder.path().join("src")));
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read_to_string(folder.path().join("src/booking_a.rs")).expect("written"), code);
}

#[test]
fn generation_errors_are_reported() {
    let source = root().join("examples/deployment-files/booking-python/booking.toml");
    let source = source.to_str().expect("UTF-8");
    let shown = |arguments: &[&str]| {
        let output = finish(rekindle(["protocol", "codegen", source, "--lang", "python"]).args(arguments));
        assert!(output.stdout.is_empty());
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (status, text) = shown(&["--role", "C"]);
    assert!(status == Some(1) && text.contains("has no role `C`") && text.contains("its roles are A, B"), "{text}");
    let (status, text) = shown(&["--role", "A", "--mode", "restart"]);
    assert!(status == Some(2) && text.contains("a deployment file sets them itself"), "{text}");
    let (status, text) = shown(&["--role", "A", "-d", "/nowhere"]);
    assert!(status == Some(1) && text.contains("/nowhere"), "{text}");
}
