//! End-to-end tests of workers that use the Python library. Skipped with a notice if Python is missing.

use std::fs;
use std::path::Path;
use std::process::Command;

use rekindle_testkit::has_python;
use serde_json::Value;

use crate::harness::support::{example, finish, last_json, rekindle, root};

#[test]
fn no_order_is_charged_twice_whichever_role_crashes() {
    if !has_python() {
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let results = folder.path().join("results");
    for crashes in [
        &["--crash", "payment@50", "--kill-leader"][..],
        &["--crash", "gateway@21", "--crash", "ledger@33", "--crash", "mailer@20", "--crash", "matcher@47"],
    ] {
        let mut run = rekindle(["run"]);
        run.arg(example("orders/orders.toml")).args(crashes).args(["-o", "json"]);
        let output = finish(run.env("TMPDIR", folder.path()).env("ORDERS", "40").env("ORDERS_RESULTS", &results));
        let summary = last_json(&output);
        assert_eq!(summary["outcome"], "completed", "{summary}");
        assert_ne!(summary["recoveries"], Value::Array(Vec::new()));
        let audit = finish(Command::new(example("orders/audit.py")).env("ORDERS_RESULTS", &results));
        let said = String::from_utf8_lossy(&audit.stdout);
        assert!(audit.status.success() && said.contains(": 40 orders, "), "{said}");
    }
}

/// Extracts a page's files: each is a code block that follows a line with only its name.
fn write_files(page: &str, folder: &Path) {
    let mut parts = page.split("\n```");
    while let (Some(text), Some(block)) = (parts.next(), parts.next()) {
        let name = text.trim_end().lines().last().and_then(|line| line.strip_prefix('`')?.strip_suffix('`'));
        if let Some(name) = name {
            let (_, content) = block.split_once('\n').expect("a language");
            fs::write(folder.join(name), format!("{content}\n")).expect("written");
        }
    }
}

#[test]
fn the_example_in_the_python_docs_works() {
    if !has_python() {
        return;
    }
    let page = fs::read_to_string(root().join("docs/deployment-files/python-workers.md")).expect("the page");
    let folder = tempfile::tempdir().expect("a folder");
    write_files(&page, folder.path());
    let commands = "chmod +x *.py && python3 -c 'import test_splitter; test_splitter.test_a_line_becomes_words()'";
    let library = root().join("clients/python");
    let in_folder = |mut command: Command| {
        let output = finish(command.current_dir(&folder).env("TMPDIR", folder.path()).env("PYTHONPATH", &library));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let mut shell = Command::new("sh");
    shell.args(["-c", commands]);
    in_folder(shell);
    let sums = page.lines().find(|line| line.contains("4 lines, ")).expect("the page shows the sums");
    let sums = &sums[sums.find("4 lines, ").unwrap_or_default()..];
    for crash in [&[][..], &["--crash", "reader@5"]] {
        let mut run = rekindle(["run", "words.toml", "--color", "never"]);
        run.args(crash);
        let said = in_folder(run);
        assert!(said.contains(sums), "`{sums}` is missing in\n{said}");
    }
}
