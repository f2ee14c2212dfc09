//! Static analysis of protocols.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use rekindle_model::cluster::limits::ROLES;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::support::{finish, rekindle};

const HEAD: &str = "module m;\ntype <json> \"n\" from \"x\" as N;\n";

struct Site(TempDir);

impl Site {
    fn new() -> Self {
        Site(tempfile::tempdir().expect("a folder"))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::write(&path, text).expect("writable");
        path
    }

    fn check(&self, name: &str, text: &str, flags: &[&str]) -> (Value, bool) {
        let path = self.write(name, text);
        let output = finish(rekindle(["protocol", "check", "-o", "json"]).args(flags).arg(path));
        (json(&output), output.status.success())
    }
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[test]
fn a_protocol_that_prevents_garbage_collection_gets_a_warning() {
    let site = Site::new();
    let module = "global protocol Ping(role A, role B) {\n  rec L { ask(N) from A to B; answer(N) from B to A; continue L; }\n}\n\
                  global protocol Apart(role A, role B, role C) {\n  par { rec L { ask(N) from A to B; continue L; } }\n\
                  and { rec M { more(N) from A to C; continue M; } }\n}\n";
    site.write("m.scr", &format!("{HEAD}{module}"));
    let warned = |protocol: &str, top: &str, of_b: &str| -> Vec<String> {
        let role = |mode: &str| format!("{{ command = \"true\", recovery = \"{mode}\" }}");
        let mut text = format!("protocol = \"m.scr\"\nname = \"{protocol}\"\n{top}\n");
        text += &format!("roles.A = {}\nroles.B = {}\n", role("checkpoint"), role(of_b));
        if protocol == "Apart" {
            text += &format!("roles.C = {}\n", role("checkpoint"));
        }
        let (verdict, valid) = site.check("m.toml", &text, &[]);
        assert!(valid, "{verdict}");
        let messages = verdict["warnings"].as_array().expect("a list").iter();
        messages.map(|warning| warning["message"].as_str().expect("text").to_owned()).collect()
    };
    assert_eq!(warned("Ping", "", "checkpoint"), [""; 0]);
    assert_eq!(warned("Ping", "recovery = \"all-for-one\"", "checkpoint"), [""; 0]);
    for (protocol, top, of_b, because) in [
        ("Ping", "", "restart", "role `B` can only start over"),
        ("Apart", "", "stateless", "roles `A`, `C` can loop inside a `par`"),
    ] {
        let warnings = warned(protocol, top, of_b);
        assert!(matches!(&warnings[..], [one] if one.contains(because)), "{because}: {warnings:?}");
    }
}

#[test]
fn a_valid_protocol_that_exceeds_cluster_limits_is_reported() {
    let site = Site::new();
    let long = |number: usize| format!("  l{number}_{}(N) from A to B;\n", "x".repeat(200));
    let text =
        format!("{HEAD}global protocol Big(role A, role B) {{\n{}}}\n", (0..3_000).map(long).collect::<String>());
    let (verdict, valid) = site.check("big.scr", &text, &[]);
    assert!(valid && verdict["verdict"] == "valid", "{verdict}");
    assert_eq!(verdict["not_run"][0]["protocol"], "Big");
    assert!(!site.check("big.scr", &text, &["--deny", "warnings"]).1);
}

/// The check allows as many roles as the cluster accepts.
#[test]
fn a_protocol_may_have_roles_up_to_the_cluster_limit() {
    let site = Site::new();
    let wide = |roles: usize| {
        let names: Vec<String> = (0..roles).map(|number| format!("role R{number}")).collect();
        let messages = (1..roles).map(|number| format!("  m(N) from R{} to R{number};\n", number - 1));
        format!("{HEAD}global protocol Wide({}) {{\n{}}}\n", names.join(", "), messages.collect::<String>())
    };
    let (verdict, valid) = site.check("wide.scr", &wide(ROLES), &[]);
    assert!(valid && verdict["not_run"].as_array().is_some_and(Vec::is_empty), "{verdict}");
    assert!(!site.check("wide.scr", &wide(ROLES + 1), &[]).1);
}

/// A state's name is the same in every round, so it is ambiguous on its own.
#[test]
fn the_table_of_a_looping_protocol_shows_how_far_roles_roll_back() {
    let site = Site::new();
    let ping = "global protocol Ping(role A, role B) {\n  rec L { ask(N) from A to B; answer(N) from B to A; continue L; }\n}\n";
    let path = site.write("m.scr", &format!("{HEAD}{ping}"));
    for (mode, row) in [
        ("restart", "failure of A at 2   →   A:1 (the start), B:1 (the start)"),
        ("checkpoint", "failure of B at 2   →   A:1/2, B:1/2 (this round)"),
    ] {
        let output = finish(rekindle(["protocol", "table", "--mode", mode]).arg(&path));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.lines().any(|line| line == row), "{text}");
    }
}
