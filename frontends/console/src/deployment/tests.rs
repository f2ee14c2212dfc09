//! Checks the deployment file parser against `docs/reference/deployment.md`, and tests its error messages.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use super::*;

const DOCUMENT: &str = include_str!("../../../../docs/reference/deployment.md");

/// The field names that serde accepts, except the hidden alias `recovery`, taken from its error for an unknown one.
fn fields<T: DeserializeOwned>() -> BTreeSet<String> {
    let Err(error) = serde_json::from_str::<T>(r#"{"no such key":1}"#) else { panic!("must be refused") };
    let text = error.to_string();
    let (_, list) = text.split_once("expected one of ").expect("serde lists the fields");
    list.split('`').skip(1).step_by(2).filter(|key| *key != "recovery").map(str::to_owned).collect()
}

/// Key, type, default of each row of the table under a heading.
fn documented(heading: &str) -> Vec<[String; 3]> {
    let (_, section) = DOCUMENT.split_once(&format!("## {heading}\n")).expect("the heading is there");
    let section = section.split("\n## ").next().expect("never empty");
    section
        .lines()
        .filter(|line| line.starts_with("| `"))
        .map(|line| {
            let cells: Vec<_> = line.split('|').map(|cell| cell.trim().trim_matches('`').to_owned()).collect();
            assert!(cells.len() >= 6 && !cells[4].is_empty(), "a row has key, type, default, meaning: {line}");
            [cells[1].clone(), cells[2].clone(), cells[3].clone()]
        })
        .collect()
}

fn check_section<T: DeserializeOwned + Serialize>(heading: &str, minimal: &str) {
    let rows = documented(heading);
    let keys: BTreeSet<_> = rows.iter().map(|row| row[0].clone()).collect();
    assert_eq!(keys, fields::<T>(), "keys of the section {heading}");
    let parsed: T = toml::from_str(minimal).expect("the minimal file is valid");
    let shown = serde_json::to_value(&parsed).expect("serializes");
    for [key, _, default] in rows {
        if default == "required" {
            let without: String = minimal.lines().filter(|line| !line.starts_with(&key)).collect();
            let without = if key == "roles" { "protocol = \"p.scr\"".to_owned() } else { without };
            assert!(toml::from_str::<T>(&without).is_err(), "`{key}` is documented as required");
            continue;
        }
        let expected = match default.as_str() {
            "none" => serde_json::Value::Null,
            text => {
                let table: toml::Table = toml::from_str(&format!("value = {text}"))
                    .unwrap_or_else(|error| panic!("default of `{key}`: {error}"));
                serde_json::to_value(&table["value"]).expect("serializes")
            }
        };
        assert_eq!(shown[&key], expected, "default of `{key}`");
    }
}

#[test]
fn the_document_lists_every_key_with_its_default() {
    check_section::<DeploymentFile>("Keys of the file", "protocol = \"p.scr\"\n[roles.A]\ncommand = \"a\"\n");
    check_section::<RoleTable>("Keys of a role", "command = \"a\"\n");
}

#[test]
fn the_example_in_the_document_is_valid() {
    let (_, rest) = DOCUMENT.split_once("```toml\n").expect("an example");
    let (example, _) = rest.split_once("```").expect("a closed example");
    let file = DeploymentFile::parse(example).expect("valid");
    assert!(file.roles.len() >= 2);
}

fn error(text: &str) -> String {
    match DeploymentFile::parse(text) {
        Ok(_) => panic!("must be refused: {text}"),
        Err(error) => format!("{error:#}"),
    }
}

#[test]
fn errors_name_their_location() {
    let unknown = error("protocol = \"p.scr\"\nretension = \"retained\"\n[roles]\n");
    assert!(unknown.contains("line 2") && unknown.contains("retension") && unknown.contains("retention"), "{unknown}");
    let kind = error("protocol = \"p.scr\"\n[roles.A]\ncommand = 7\n");
    assert!(kind.contains("line 3") && kind.contains("a program"), "{kind}");
    let mode = error("protocol = \"p.scr\"\n[roles.A]\ncommand = \"a\"\nrecovery = \"undo\"\n");
    assert!(mode.contains("line 4") && mode.contains("undo") && mode.contains("replay"), "{mode}");
    let size = error("protocol = \"p.scr\"\nmax_line = \"long\"\n[roles]\n");
    assert!(size.contains("line 2") && size.contains("long"), "{size}");
    let empty = error("protocol = \"p.scr\"\n[roles.A]\ncommand = []\n");
    assert!(empty.contains("the command is empty"), "{empty}");
}

fn role(keys: &str) -> String {
    format!("protocol = \"p.scr\"\n[roles.A]\n{keys}\n")
}

#[test]
fn numbers_in_the_environment_and_the_command_stay_as_written() {
    let text =
        role("command = [\"a\", 4]\nenv = { THREADS = 1, PYTHON = 3.10, DEBUG = true }\nmemory = \"2 GB\"\ngrace = 0");
    let file = DeploymentFile::parse(&format!("env.DAY = 2026-01-02\n{text}")).expect("valid");
    let role = &file.roles["A"];
    assert_eq!(role.command.0, ["a", "4"]);
    assert_eq!(file.env.values().chain(role.env.values()).collect::<Vec<_>>(), ["2026-01-02", "true", "3.10", "1"]);
    assert_eq!((role.memory, role.grace), (Some(2_000_000_000), Duration::ZERO));
}

#[test]
fn errors_suggest_a_fix_and_stay_short() {
    for (keys, remedy) in [
        ("stall_timeout = 30", "\"30s\""),
        ("stall_timeout = \"5M\"", "write `m` for minutes"),
        ("memory = 512", "\"512MiB\""),
        ("open_files = \"64\"", "without quotes"),
        ("replicas = 3", "only the SDKs support `replicas`"),
        ("standby = 1", "hint: remove `standby`"),
        ("version = [\"a.py\"]", "hint: remove `version`"),
        ("place = { prefer = \"gpu\" }", "hint: remove `place`"),
        ("agent = “east”", "curly"),
        (&format!("recovery = \"{}\"", "x".repeat(500_000)), "checkpoint"),
    ] {
        let error = error(&role(&format!("command = \"a\"\n{keys}")));
        assert!(error.contains("line 4") && error.contains(remedy) && error.len() < 1_500, "{error}");
    }
}

#[test]
fn a_shell_command_line_is_rejected_with_the_list_to_write() {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("my worker"), "").expect("writable");
    let check = |text: &str| CommandLine(vec![text.to_owned()]).check(directory.path()).map_err(|it| it.to_string());
    assert!(check("python3 b.py").expect_err("two words").ends_with(r#"["python3", "b.py"]"#));
    assert!(check("A=1 ./b").expect_err("a variable").ends_with(r#"["sh", "-c", "A=1 ./b"]"#));
    assert_eq!((check("my worker"), check("/opt/my app/run")), (Ok(()), Ok(())));
}

#[test]
fn legacy_key_names_are_aliases() {
    let file = |top: &str, mode: &str| {
        let file = DeploymentFile::parse(&format!("{top}\n{}", role(&format!("command = \"a\"\n{mode} = \"replay\""))));
        serde_json::to_value(file.expect("valid")).expect("serializes")
    };
    let new = file("strategy = \"all-for-one\"", "mode");
    assert_eq!(new, file("recovery = \"all-for-one\"", "recovery"));
    assert_eq!((&new["strategy"], &new["roles"]["A"]["mode"]), (&"all-for-one".into(), &"replay".into()));
}

#[test]
fn the_keys_of_the_file_that_had_no_effect_are_refused() {
    for key in ["window", "backoff", "lost_after", "max_rollback"] {
        let error = error(&format!("{key} = 1\n{}", role("command = \"a\"")));
        assert!(error.contains("line 1") && error.contains(&format!("hint: remove `{key}`")), "{error}");
    }
}
