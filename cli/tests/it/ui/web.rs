//! The web UI: in a browser, and the requests that its API rejects.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use rekindle_testkit::reserve_port;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::browser::Browser;
use crate::harness::support::{Running, example, finish, rekindle, wait_for};
use crate::security::tokens::Site;

/// One message is sent and received, and then nothing more.
const DEPLOYMENT: &str = r#"protocol = "talk.scr"
roles.A = { command = ["sh", "-c", "echo '{\"type\":\"send\",\"to\":\"B\",\"label\":\"go\"}'; exec sleep 1000"] }
roles.B = { command = ["sh", "-c", "echo '<img src=x onerror=alert(1)>' >&2; echo '{\"type\":\"receive\"}'; exec sleep 1000"] }
"#;
/// Counts the interactive elements that have no accessible name.
pub(crate) const COUNT_UNLABELLED: &str = "[...document.querySelectorAll('a, button, input, select')].filter((element) => \
                        !element.innerText && !element.ariaLabel && !element.labels?.length).length";

/// Sends an HTTP request, and returns the response's status, headers and body.
pub(crate) fn call(port: u16, request: &str, headers: &[&str], body: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the page is there");
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    write!(stream, "{request} HTTP/1.1\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n{body}")
        .expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    (head.split(' ').nth(1).expect("a status").parse().expect("a number"), head.to_lowercase(), body.to_owned())
}

#[test]
fn a_run_can_be_watched_in_a_browser_after_its_end_too() {
    let Some(mut browser) = Browser::start() else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let said = folder.path().join("said");
    let index = folder.path().join("index.json");
    let mut run = rekindle(["run", "--web", "--crash", "M@40", "--session", "crawl", "--env", "MAX_PAGES=30"]);
    run.arg(example("crawler/crawler.toml")).arg("--env").arg(format!("INDEX={}", index.display()));
    let mut run = Running::start(run.stdout(Stdio::null()).stderr(fs::File::create(&said).expect("writable")));
    let said = || fs::read_to_string(&said).expect("written");
    wait_for("the session to end", || said().contains("the web server stays up"));
    let said = said();
    let address = said.lines().find_map(|line| line.strip_prefix("web UI: ")).expect("an address");

    browser.open(&format!("{address}#/sessions/crawl"));
    browser.reads("completed");
    browser.reads("was killed by signal 9");
    browser.reads("crawled 30 addresses");
    assert_eq!(browser.value(COUNT_UNLABELLED), json!(0));
    for width in [360, 1400] {
        browser.resize(width, 800);
        browser.wait_for(&format!("innerWidth === {width} && document.documentElement.scrollWidth <= {width}"));
    }
    assert_eq!(browser.complaints(), Vec::<String>::new());

    run.signal(Signal::SIGTERM);
    assert!(run.ended().success(), "{said}");
    browser.reads("The server no longer responds. This is the state as of");
    browser.reads("was killed by signal 9");
}

#[test]
fn the_web_ui_allows_what_a_token_permits() {
    let Some(mut browser) = Browser::start() else { return };
    let port = reserve_port();
    let site = Site::start_with(&["--web", &format!("127.0.0.1:{port}")]);
    site.create("guest", &[]);
    site.create("ops", &["--permission", "operate"]);
    let token = |name: &str| fs::read_to_string(site.path(name)).expect("written").trim().to_owned();
    fs::write(site.path("job/shown.toml"), DEPLOYMENT).expect("written");
    let started = site.with("--secret-file", "secret", &["session", "start", "job/shown.toml", "--session", "s"]);
    assert!(started.status.success(), "{started:?}");

    browser.open(&format!("http://127.0.0.1:{port}/#/sessions/s"));
    browser.reads("Sign in");
    let enter = |browser: &mut Browser, token: &str| {
        // The field has the focus.
        browser.wait_for("document.activeElement.id === 'token'");
        browser.value(&format!("document.activeElement.value = {}", json!(token)));
        browser.press("Enter", 13);
    };
    enter(&mut browser, &format!("guest.{}", "0".repeat(64)));
    browser.reads("was revoked");
    enter(&mut browser, &token("guest"));
    // User-supplied text is escaped wherever it appears.
    browser.reads("<img src=x onerror=alert(1)>");
    browser.reads("1 node, node 1 leads");
    assert_eq!(browser.value("[...document.querySelectorAll('main img, main .title button')].length"), json!(0));

    browser.value("sessionStorage.clear(); location.reload()");
    browser.reads("Sign in");
    enter(&mut browser, &token("ops"));
    browser.wait_for("[...document.querySelectorAll('button')].some((button) => button.innerText === 'Cancel')");
    browser.value("[...document.querySelectorAll('button')].find((button) => button.innerText === 'Cancel').focus()");
    browser.press("Enter", 13);
    browser.reads("Cancel s? Its roles clean up");
    browser.press("Tab", 9);
    browser.press("Enter", 13);
    browser.reads("cancelled");
    assert!(!browser.value("location.href").to_string().contains("ops."));
    let log = || fs::read_to_string(site.path("node-1.log")).expect("a log");
    wait_for("the audit line", || log().contains("cancel a session"));
    let log = log();
    let line = log.lines().find(|line| line.contains("cancel a session")).expect("it is written down");
    assert!(line.contains("token `ops`") && line.contains(" via "), "{line}");
}

#[test]
fn the_web_api_requires_the_same_origin_and_a_permission() {
    let port = reserve_port();
    let site = Site::start_with(&["--web", &format!("127.0.0.1:{port}")]);
    site.create("guest", &[]);
    let token = fs::read_to_string(site.path("guest")).expect("written");
    let shown = format!("Authorization: Bearer {}", token.trim());
    let host = format!("Host: 127.0.0.1:{port}");
    let said = |answer: &(u16, String, String)| serde_json::from_str::<Value>(&answer.2).expect("JSON");

    let page = call(port, "GET /", &[&host], "");
    assert!(
        page.0 == 200 && page.1.contains("content-security-policy: default-src 'none'; script-src 'self'"),
        "{page:?}"
    );
    let found = call(port, "GET /api/find?id=s", &[&host, &shown], "");
    assert_eq!((found.0, said(&found)), (200, json!({ "app": null })));
    for path in ["cluster", "find?id=s", "app-session?id=s"] {
        let refused = call(port, &format!("GET /api/{path}"), &[&host], "");
        assert!(refused.0 == 401 && refused.1.contains("no-store"), "{path}: {refused:?}");
    }
    let foreign = call(port, "GET /api/v1/sessions", &[&host, &shown, "Origin: http://evil.example"], "");
    assert_eq!(foreign.0, 403, "{foreign:?}");
    for (path, body) in [("v1/sessions/s/cancel", "{}"), ("agents/east/drain", "{}")] {
        let request = format!("POST /api/{path}");
        assert_eq!(call(port, &request, &[&host], body).0, 401, "{path}");
        let refused = call(port, &request, &[&host, &shown], body);
        assert!(refused.0 == 403 && refused.2.contains("it needs `"), "{path}: {refused:?}");
    }
    assert_eq!(call(port, "POST /api/agents/east/burn", &[&host, &shown], "{}").0, 400);
}

/// A single node without a secret.
fn node(folder: &TempDir, web: &str) -> Command {
    let peers = format!("1=127.0.0.1:{}", reserve_port());
    let mut node = rekindle(["node", "start", "--id", "1", "--peers", &peers, "--web", web]);
    node.arg("--data-dir").arg(folder.path().join("node")).stdout(Stdio::null()).stderr(Stdio::null());
    node
}

#[test]
fn without_a_secret_the_web_ui_serves_only_local_addresses() {
    let (folder, port) = (tempfile::tempdir().expect("a folder"), reserve_port());
    let exposed = finish(node(&folder, "0.0.0.0:0").stderr(Stdio::piped()));
    assert_eq!(exposed.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&exposed.stderr).contains("--secret-file"));

    let _node = Running::start(&mut node(&folder, &format!("127.0.0.1:{port}")));
    wait_for("the page", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    let host = format!("Host: localhost:{port}");
    wait_for("a leader", || call(port, "GET /api/v1/sessions", &[&host], "").0 == 200);
    let rebound = call(port, "GET /api/cluster", &["Host: evil.example", "Sec-Fetch-Site: same-origin"], "");
    assert!(rebound.0 == 403 && rebound.2.contains("open the web UI at its IP address"), "{rebound:?}");
}
