//! Authorisation in a cluster with a secret, through the CLI, and how it is logged.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use rekindle_net::secret::variables;
use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::support::{Lines, Running, finish, last_json, rekindle, wait_for};

const PROTOCOL: &str = "module talk;\nglobal protocol Talk(role A, role B) { go() from A to B; end() from B to A; }\n";
const DEPLOYMENT: &str = "protocol = \"talk.scr\"\n\
     roles.A = { command = [\"sh\", \"-c\", \"env > SEEN; echo up >&2; exec sleep 1000\"] }\n\
     roles.B = { command = [\"sleep\", \"1000\"] }\n";

/// A node and an agent that share a cluster secret.
pub(crate) struct Site {
    cluster: Cluster,
}

impl Site {
    fn start() -> Self {
        Site::start_with(&[])
    }

    /// Starts a site with extra flags for the node.
    pub(crate) fn start_with(more: &[&str]) -> Self {
        let mut cluster = Cluster::new(1);
        fs::create_dir(cluster.path("job")).expect("a directory");
        cluster.write("job/talk.scr", PROTOCOL);
        cluster
            .write("job/talk.toml", &DEPLOYMENT.replace("SEEN", cluster.path("environment").to_str().expect("UTF-8")));
        assert!(finish(rekindle(["cluster", "secret"]).arg(cluster.path("secret"))).status.success());
        cluster.set_variable("REKINDLE_SECRET_FILE", cluster.path("secret"));
        // Nodes and agents must not use this token, and workers must not see it.
        cluster.set_variable("REKINDLE_TOKEN_FILE", cluster.path("token"));
        let mut cluster = cluster.start(&[&["--color", "never"], more].concat());
        cluster.agents.push(cluster.agent("east"));
        let site = Site { cluster };
        wait_for("the agent to hold its lease", || {
            site.with("--secret-file", "secret", &["health", "--agent", "east"]).status.success()
        });
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    /// A command without credentials.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = rekindle(arguments);
        command
            .args(["--endpoints", &self.cluster.endpoints[0], "--timeout", "30s"])
            .current_dir(self.cluster.folder.path());
        command
    }

    /// Runs a command with the credential in a file.
    pub(crate) fn with(&self, flag: &str, file: &str, arguments: &[&str]) -> Output {
        finish(self.command(arguments).arg(flag).arg(self.path(file)))
    }

    pub(crate) fn create(&self, name: &str, more: &[&str]) -> Value {
        let arguments = [&["cluster", "token", "create", name, name, "-o", "json"][..], more].concat();
        let made = self.with("--secret-file", "secret", &arguments);
        assert!(made.status.success(), "{}", said(&made));
        last_json(&made)
    }
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn refused(output: &Output, says: &str) {
    assert_eq!(output.status.code(), Some(1), "{}", said(output));
    assert!(said(output).contains(says), "{}", said(output));
}

#[test]
fn unauthenticated_commands_have_no_effect() {
    let site = Site::start();
    let start = ["session", "start", "job/talk.toml", "--session", "s"];
    // A longer timeout does not help.
    refused(&finish(&mut site.command(&start)), "--token-file");
    refused(&finish(&mut site.command(&["cluster", "status"])), "--token-file");
    assert!(finish(rekindle(["cluster", "secret"]).arg(site.path("other"))).status.success());
    refused(&site.with("--secret-file", "other", &start), "the secret of another cluster");

    assert_eq!(site.create("guest", &[])["right"], "read");
    let digits = fs::read_to_string(site.path("guest")).expect("written");
    let digits = digits.trim().strip_prefix("guest.").expect("its name");
    refused(&site.with("--token-file", "guest", &start), "it needs `operate`");
    assert!(site.with("--token-file", "guest", &["session", "list"]).status.success());
    site.create("ops", &["--permission", "operate", "--apps", "talk"]);
    let started = site.with("--token-file", "ops", &start);
    assert!(started.status.success(), "{}", said(&started));

    let environment = site.path("environment");
    wait_for("the worker to say what it sees", || {
        fs::read_to_string(&environment).is_ok_and(|seen| seen.contains("REKINDLE_ROLE=A"))
    });
    let seen = fs::read_to_string(&environment).expect("written");
    assert!(!variables::ALL.iter().any(|variable| seen.contains(variable)), "{seen}");

    let log = || fs::read_to_string(site.path("node-1.log")).expect("a log");
    wait_for("the audit line", || log().contains("start a session"));
    let log = log();
    let changes: Vec<&str> = log.lines().filter(|line| line.contains("rekindle_audit")).collect();
    let line = changes.iter().find(|line| line.contains("start a session")).expect("it is written down");
    assert!(line.contains("token `ops`") && line.contains("127.0.0.1:") && line.contains("what=\"s\""), "{line}");
    assert_eq!(changes.iter().filter(|line| line.contains("start a session")).count(), 1, "{log}");
    assert!(!log.contains(digits), "a token is shown");
}

#[test]
fn a_watch_ends_when_its_token_is_revoked() {
    let site = Site::start();
    site.create("guest", &[]);
    let started = site.with("--secret-file", "secret", &["session", "start", "job/talk.toml", "--session", "s"]);
    assert!(started.status.success(), "{}", said(&started));
    let mut watch = site.command(&["session", "watch", "s", "-o", "json"]);
    let complaint = fs::File::create(site.path("watch.log")).expect("writable");
    watch.arg("--token-file").arg(site.path("guest")).stdout(Stdio::piped()).stderr(complaint);
    let mut watch = Running::start(&mut watch);
    let lines = Lines::of(&mut watch);
    lines.next().expect("the first event");
    assert!(site.with("--secret-file", "secret", &["cluster", "token", "revoke", "guest"]).status.success());
    assert_eq!(watch.ended().code(), Some(1));
    let complaint = fs::read_to_string(site.path("watch.log")).expect("written");
    assert!(complaint.contains("was revoked"), "{complaint}");
    refused(&site.with("--token-file", "guest", &["session", "list"]), "was revoked");
    let listed = site.with("--secret-file", "secret", &["cluster", "token", "list", "-o", "json"]);
    assert_eq!(last_json(&listed)["tokens"], serde_json::json!([]));
}
