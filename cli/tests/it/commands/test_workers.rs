//! `rekindle test`, with a worker that recovers correctly and some that do not.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use serde_json::json;
use tempfile::TempDir;

use crate::harness::support::{finish, last_json, rekindle};

const PROTOCOL: &str = "module sum;
global protocol Sum(role A, role B) {
  item(Int) from A to B;
  item(Int) from A to B;
  item(Int) from A to B;
  total(Int) from B to A;
}
";

/// Sends 1, 2, 3, and waits for the total.
const A: &str = r#"#!/bin/sh
read -r start
for item in 1 2 3; do printf '{"type":"send","to":"B","label":"item","payload":%s}\n' $item; done
echo '{"type":"receive"}'
read -r total
"#;

/// Receives items until there are three, starting from `$count` and `$sum`, and adds them up.
const SUM_SCRIPT: &str = r#"
while [ "$count" -lt 3 ]; do
    echo '{"type":"receive"}'
    read -r message || exit 1
    case "$message" in *stored*) read -r message ;; esac
    item=${message##*payload\":}
    sum=$((sum + ${item%%\}*}))
    count=$((count + 1))
    [ "$count" = 2 ] && eval "$save"
done
"#;

struct Job(TempDir);

impl Job {
    /// `b` is the part of B's script between `start` and the summing loop.
    fn new(recovery: &str, b: &str, says: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let b = format!("#!/bin/sh\nread -r start\nsum=0 count=0 save=:\n{b}{SUM_SCRIPT}{says}\n");
        for (name, text, mode) in [("sum.scr", PROTOCOL, 0o600), ("a.sh", A, 0o700), ("b.sh", &b, 0o700)] {
            fs::write(folder.path().join(name), text).expect("written");
            fs::set_permissions(folder.path().join(name), fs::Permissions::from_mode(mode)).expect("a mode");
        }
        let deployment = format!(
            "protocol = \"sum.scr\"\n[roles.A]\ncommand = \"./a.sh\"\n[roles.B]\ncommand = \"./b.sh\"\nrecovery = \"{recovery}\"\n"
        );
        fs::write(folder.path().join("sum.toml"), deployment).expect("written");
        Job(folder)
    }

    fn test(&self, flags: &[&str]) -> Output {
        let mut command = rekindle(["test", "--role", "B", "-o", "json"]);
        finish(command.arg(self.0.path().join("sum.toml")).args(flags))
    }
}

const TOTAL: &str = r#"printf '{"type":"send","to":"A","label":"total","payload":%s}\n' $sum"#;

#[test]
fn a_worker_that_starts_over_passes() {
    let says = r#"printf '{"type":"send","to":"A","label":"total","payload":{"sum":%s,"process":%s}}\n' $sum $$"#;
    let output = Job::new("restart", "", says).test(&[]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = last_json(&output);
    assert_eq!(report["events"], 4);
    assert_eq!(report["killed"], 4);
    assert_eq!(report["unsteady"], json!(["`total`.process"]), "what differs anyway does not count: {report}");
    assert_eq!(report["findings"], json!([]));
}

/// The worker saves its item count, but not the sum.
#[test]
fn a_worker_that_saves_too_little_is_detected() {
    let begins = r#"case "$start" in *'"checkpoint":2'*) count=2 ;; esac
save="echo '{\"type\":\"checkpoint\",\"data\":2}'"
"#;
    let output = Job::new("checkpoint", begins, TOTAL).test(&["--at", "3"]);
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stderr));
    let what = "its message 1 to A, `total`, has 3, it had 6";
    assert_eq!(last_json(&output)["findings"], json!([{"killed_after": [3], "what": what}]));
}

#[test]
fn a_nondeterministic_worker_cannot_be_tested() {
    // The second session finds the directory that the first one created.
    let begins = "mkdir seen 2>/dev/null || exit 1\n";
    let output = Job::new("restart", begins, TOTAL).test(&[]);
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("B is not deterministic"), "{error}");
    assert_eq!(last_json(&output)["exit_status"], 1, "there is no report");
}

#[test]
fn an_unknown_role_is_a_usage_error() {
    let mut command = rekindle(["test", "--role", "C"]);
    let output = finish(command.arg(Job::new("restart", "", TOTAL).0.path().join("sum.toml")));
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("its roles are A, B"));
}

#[test]
fn a_wait_for_an_external_role_is_an_error() {
    let job = Job::new("restart", "", TOTAL);
    let file = job.0.path().join("sum.toml");
    let text = fs::read_to_string(&file).expect("readable").replace("\"./a.sh\"", "[\"rekindle\", \"external\"]");
    fs::write(&file, text).expect("written");
    let output = job.test(&[]);
    assert_eq!(output.status.code(), Some(1));
    let error = last_json(&output)["error"].to_string();
    assert!(error.contains("external role `A`"), "{error}");
}

#[test]
fn without_a_role_each_is_tested_up_to_the_limit() {
    let job = Job::new("restart", "", TOTAL);
    let output = finish(rekindle(["test", "--events", "2"]).arg(job.0.path().join("sum.toml")));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    for role in ["A", "B"] {
        assert!(text.contains(&format!("{role} has 2 events; it was killed after 2 of them")), "{text}");
    }
}
