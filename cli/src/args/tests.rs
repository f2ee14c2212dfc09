//! Checks `docs/reference/cli.md` against the command-line definitions.
//!
//! `make bless` regenerates the document.

use std::fmt::Write;
use std::path::Path;

use clap::{CommandFactory, ValueEnum};

use super::*;

const HEAD: &str = "# The command line

Data goes to standard output, messages and logs to standard error. With `-o json` each command prints one JSON object on one
line; `protocol check` prints one for each file, `session logs` one for each line of a worker, `session output` one for
each output, and `session watch` one for each event before the final one. An error is also printed as an object, with the `error`, `hints` for
what to do next, the `reason` of a rejection by the cluster, the `errors` of a protocol, and the `exit_status`.
`-o svg` is for `protocol graph` and `analyze`, `-o dot` for `protocol graph` and `project`; elsewhere they are usage errors.

| exit status | means |
|---|---|
| 0 | done |
| 1 | rejected or invalid, or a session that did not complete |
| 2 | wrong usage |
| 3 | outcome unknown: the request may have been carried out; or a watched session whose output was closed before it ended |
| 4 | no leader reachable |
| 10 | `node start`: the node cannot join with this data directory or these `--peers`; a restart does not help |
| 11 | `node start`: the disk is full; the node can be restarted, and waits for free space |
| 12 | `node start`: a disk write failed or stalled |
| 13 | `node start`: a component of the node stopped; it can be restarted |
| 14 | a bug: please report the message |
| 15 | `node start`: the node was removed from the cluster; a restart does not help |
| 129, 130, 143 | SIGHUP, SIGINT or SIGTERM ended `run`, or a command that watched a session; that session continues |

The flags of the first section apply to every command; they are not repeated below. Environment variables give
defaults for them.
";

/// The whole document, from the definitions.
fn document() -> String {
    let mut command = Cli::command();
    command.build();
    let mut text = HEAD.to_owned();
    section(&command, "rekindle", &mut Vec::new(), &mut text);
    text
}

/// A command's path, and the rows that its section prints.
type Table = (String, Vec<String>);

/// Removes the rows of flags that an earlier table has, if there are several, and returns a sentence that refers to them.
fn take_shared_flags(rows: &mut Vec<String>, earlier: &[Table]) -> Option<String> {
    let is_shared = |row: &String, table: &Table| row.starts_with("| `-") && table.1.contains(row);
    let count = |table: &&Table| rows.iter().filter(|row| is_shared(row, table)).count();
    let table = earlier.iter().rev().max_by_key(count).filter(|table| count(table) >= 3)?;
    let flags: Vec<&str> = rows
        .iter()
        .filter(|row| is_shared(row, table))
        .filter_map(|row| row.split([' ', '`', '[']).find(|word| word.starts_with("--")))
        .collect();
    let sentence = format!("As for [`{}`](#{}): `{}`.", table.0, table.0.replace(' ', "-"), flags.join("`, `"));
    rows.retain(|row| !is_shared(row, table));
    Some(sentence)
}

fn section(command: &clap::Command, path: &str, earlier: &mut Vec<Table>, text: &mut String) {
    writeln!(text, "\n## `{path}`\n").expect("a string");
    if let Some(about) = command.get_about() {
        writeln!(text, "{about}.\n").expect("a string");
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ").trim();
    writeln!(text, "```text\n{usage}\n```").expect("a string");
    let top = path == "rekindle";
    let shown = |argument: &&clap::Arg| {
        let global = argument.is_global_set() && !top;
        !global && !argument.is_hide_set() && !["help", "version"].contains(&argument.get_id().as_str())
    };
    let mut rows: Vec<_> = command.get_arguments().filter(shown).map(row).collect();
    let shared = take_shared_flags(&mut rows, earlier);
    if !rows.is_empty() {
        writeln!(text, "\n| argument | default | meaning |\n|---|---|---|\n{}", rows.join("\n")).expect("a string");
    }
    if let Some(sentence) = shared {
        writeln!(text, "\n{sentence}").expect("a string");
    }
    earlier.push((path.to_owned(), rows));
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help") {
        section(inner, &format!("{path} {}", inner.get_name()), earlier, text);
    }
}

fn row(argument: &clap::Arg) -> String {
    let value = argument
        .get_value_names()
        .filter(|_| argument.get_action().takes_values())
        .map_or_default(|names| format!("<{}>", names.join("> <")));
    let name = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(long)) => format!("-{short}, --{long} {value}"),
        (None, Some(long)) if argument.is_require_equals_set() => format!("--{long}[={value}]"),
        (None, Some(long)) => format!("--{long} {value}"),
        (Some(short), None) => format!("-{short} {value}"),
        (None, None) => value,
    };
    let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let default = if defaults.is_empty() || !argument.get_action().takes_values() {
        if argument.is_required_set() { "required".to_owned() } else { String::new() }
    } else {
        format!("`{}`", defaults.join(","))
    };
    let mut meaning = argument.get_help().map_or_default(ToString::to_string);
    let values: Vec<_> = argument
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
        .map(|value| format!("`{}`", value.get_name()))
        .collect();
    if !values.is_empty() && argument.get_action().takes_values() {
        write!(meaning, ": {}", values.join(", ")).expect("a string");
    }
    if let Some(variable) = argument.get_env() {
        write!(meaning, " (environment: `{}`)", variable.to_string_lossy()).expect("a string");
    }
    format!("| `{}` | {default} | {meaning} |", name.trim())
}

#[test]
fn the_document_lists_every_command_and_flag() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/cli.md");
    let document = document();
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&file, &document).expect("docs/reference/cli.md is writable");
    }
    let written = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        written == document,
        "docs/reference/cli.md differs from the code; run `make bless` and read the difference"
    );
}

#[test]
fn the_clap_definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn format_names_round_trip() {
    for format in Format::value_variants() {
        assert_eq!(Format::from_str(format.name(), false), Ok(*format));
    }
}

#[test]
fn a_variable_has_a_name() {
    assert_eq!(variable("A=b=c"), Ok(("A".to_owned(), "b=c".to_owned())));
    assert!(variable("A").is_err() && variable("=x").is_err());
}

#[test]
fn help_lists_the_global_flags_apart() {
    let help = Cli::try_parse_from(["rekindle", "init", "--help"]).expect_err("the help").to_string();
    let (own, global) = help.split_once("Global options:").expect("a heading");
    assert!(own.contains("--template") && !global.contains("--template"), "{help}");
    for flag in ["--endpoints", "--tls-dir", "--log-format"] {
        assert!(global.contains(flag) && !own.contains(flag), "{help}");
    }
}
