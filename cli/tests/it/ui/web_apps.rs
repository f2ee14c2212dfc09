//! Apps and their sessions in the web UI, in a browser.

use std::fs;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::harness::browser::Browser;
use crate::harness::support::{Lines, Running, finish, rekindle, root, wait_for};
use crate::ui::web::{COUNT_UNLABELLED, call};

/// Markup, and the characters that have a meaning in a URL.
const HOSTILE: &str = "<img src=x onerror=alert(1)> a/b?c#d%e&f";
/// Above 2^53, so a double would round it.
const LARGE_INTEGER: u64 = 9_007_199_254_740_993;
const FAMILIES: &str = include_str!("../../../testdata/web/families.js");
const COMPLETED: usize = 55;

/// `rekindle dev` with a secret, and the tokens `read` and `operate`.
struct Shop {
    port: u16,
    _dev: (Running, Lines),
    directory: tempfile::TempDir,
}

impl Shop {
    fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let secret = directory.path().join("secret");
        assert!(finish(rekindle(["cluster", "secret"]).arg(&secret)).status.success());
        let mut dev = rekindle(["dev", "--endpoints", "127.0.0.1:0", "--web", "127.0.0.1:0", "-o", "json"]);
        dev.arg(root().join("cli/testdata/web/shop.py")).arg("--data-dir").arg(directory.path().join("data"));
        dev.env("PYTHONPATH", root().join("clients/python")).env("REKINDLE_SECRET_FILE", &secret);
        let mut dev = Running::start(dev.stdout(Stdio::piped()).stderr(Stdio::null()));
        let lines = Lines::of(&mut dev);
        let ready: Value = serde_json::from_str(&lines.next().expect("it starts")).expect("JSON");
        for name in ["read", "operate"] {
            let mut create = rekindle(["cluster", "token", "create", name]);
            create.arg(directory.path().join(name)).args(["--permission", name, "--timeout", "60s"]);
            create.arg("--endpoints").arg(ready["endpoints"][0].as_str().expect("an endpoint"));
            assert!(finish(create.arg("--secret-file").arg(&secret)).status.success());
        }
        let port = ready["web"].as_str().and_then(|url| url.rsplit(':').next()?.parse().ok()).expect("a port");
        Shop { port, _dev: (dev, lines), directory }
    }

    fn token(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).expect("a token").trim().to_owned()
    }

    /// Starts a session. With `wait`, waits until it finishes or pauses.
    fn order(&self, id: &str, input: &Value, wait: bool) {
        let request = format!("POST /api/v1/apps/shop/sessions?wait={wait}&or_paused=true");
        let headers = ["Host: localhost", &format!("Authorization: Bearer {}", self.token("operate"))];
        let body = json!({"id": id, "input": input, "labels": {"order": id}}).to_string();
        wait_for("the session to start", || call(self.port, &request, &headers, &body).0 < 300);
    }

    fn log_in(&self, browser: &mut Browser, token: &str) {
        browser.wait_for("document.activeElement?.id === 'token'");
        browser.value(&format!("document.activeElement.value = {}", json!(self.token(token))));
        browser.press("Enter", 13);
    }
}

fn click(browser: &mut Browser, text: &str) {
    let all = "[...document.querySelectorAll('a, button:enabled')]";
    browser.wait_for(&format!("{all}.some((it) => it.innerText === {} && !it.click())", json!(text)));
}

fn fill(browser: &mut Browser, selector: &str, value: &str) {
    let (field, value) = (format!("document.querySelector({})", json!(selector)), json!(value));
    browser.wait_for(&format!("{field} !== null"));
    browser.value(&format!(
        "{field}.value = {value}; ['input', 'change'].map((it) => {field}.dispatchEvent(new Event(it)))"
    ));
}

/// Waits until the elements have exactly these texts.
fn shows(browser: &mut Browser, selector: &str, texts: &[&str]) {
    let found = format!("[...document.querySelectorAll({})].map((it) => it.textContent)", json!(selector));
    browser.wait_for(&format!("JSON.stringify({found}) === JSON.stringify({})", json!(texts)));
}

fn check_page(browser: &mut Browser) {
    assert_eq!(browser.value("document.querySelectorAll('main img').length"), json!(0));
    assert_eq!(browser.value(COUNT_UNLABELLED), json!(0));
    for width in [360, 1400] {
        browser.resize(width, 800);
        browser.wait_for(&format!("innerWidth === {width} && document.documentElement.scrollWidth <= {width}"));
    }
}

fn finds_sessions(browser: &mut Browser) {
    const ROW_SELECTOR: &str = "#of-apps tbody th";
    shows(browser, "#attention tbody th", &["stuck", "failed"]);
    browser.wait_for(&format!("document.querySelectorAll('{ROW_SELECTOR}').length === 50"));
    click(browser, "Next");
    shows(browser, ROW_SELECTOR, &["done-5", "done-4", "done-3", "done-2", "done-1", HOSTILE, "failed", "stuck"]);
    check_page(browser);
    fill(browser, "#search", "done-5");
    shows(browser, "#exact tbody th", &["done-5"]);
    shows(browser, ROW_SELECTOR, &["done-55", "done-54", "done-53", "done-52", "done-51", "done-50", "done-5"]);
    fill(browser, "#label", "order=done-52");
    shows(browser, ROW_SELECTOR, &["done-52"]);
    fill(browser, "#status", "failed");
    shows(browser, ROW_SELECTOR, &[]);
    click(browser, "Apps");
    browser.reads("of at most 500");
    browser.reads("Europe/Berlin");
    browser.reads("1 paused");
    click(browser, "Recovery table");
    browser.reads("none; it replays alone");
    check_page(browser);
    click(browser, "Paused and failed");
    shows(browser, ROW_SELECTOR, &["failed", "stuck"]);
    fill(browser, "#status", "");
    fill(browser, "#search", "IMG SRC");
    shows(browser, ROW_SELECTOR, &[HOSTILE]);
}

fn shows_a_session(browser: &mut Browser) {
    browser.reads("shop asks manager: review");
    shows(browser, ".recovery text:not(.name)", &["unaffected", "restarted"]);
    for text in ["ordering", "no answer:", "the ledger is locked:"] {
        browser.reads(&format!("{text} {HOSTILE}"));
    }
    browser.reads(&LARGE_INTEGER.to_string());
    shows(browser, "#sequence .message text", &["charge", "paid", "review"]);
    shows(browser, "#timeline tr:has([data-kind=step]) b", &["reserve stock", "charge card", "book payment"]);
    shows(browser, "#timeline tr:nth-child(3) dt", &["arguments", "attempt 1", "result"]);
    browser.reads(&format!("\"note\": \"{HOSTILE}\""));
    shows(browser, "#protocol .here text", &["shop", "end: bank", "manager"]);
    browser.reads("3 to 12 of 12");
    click(browser, "Earlier");
    shows(browser, "#outputs tbody th", &["1", "2", "3", "4", "5", "6", "7", "8", "9", "10"]);
    check_page(browser);
}

#[test]
fn app_sessions_are_found_inspected_and_controlled() {
    let Some(mut browser) = Browser::start() else { return };
    let shop = Shop::start();
    shop.order("stuck", &json!({"crashes": 1000}), true);
    shop.order("failed", &json!({"fail": true, "note": HOSTILE}), true);
    let input =
        json!({"review": true, "flaky": true, "crashes": 1, "outputs": 12, "note": HOSTILE, "account": LARGE_INTEGER});
    shop.order(HOSTILE, &input, false);
    for number in 1..=COMPLETED {
        shop.order(&format!("done-{number}"), &json!({}), false);
    }

    browser.open(&format!("http://127.0.0.1:{}/", shop.port));
    shop.log_in(&mut browser, "read");
    finds_sessions(&mut browser);
    click(&mut browser, HOSTILE);
    shows_a_session(&mut browser);
    shows(&mut browser, "main form, .title button", &[]);

    browser.value("sessionStorage.clear(); location.reload()");
    shop.log_in(&mut browser, "operate");
    fill(&mut browser, "#signals article textarea", "not JSON");
    click(&mut browser, "Send");
    browser.reads("the payload is not JSON");
    fill(&mut browser, "#signals article textarea", &format!("{{\"limit\": {LARGE_INTEGER}}}"));
    click(&mut browser, "Send");
    shows(&mut browser, "#result pre", &[&format!("[\"approve\",{{\"limit\":{LARGE_INTEGER}}}]")]);

    // The short form of the URL also opens a session.
    browser.value("location.hash = '#/sessions/stuck'");
    shows(&mut browser, ".title .phase", &["paused"]);
    click(&mut browser, "Terminate");
    click(&mut browser, "Terminate the session");
    shows(&mut browser, ".title .phase", &["terminated"]);

    let folded = json!([
        ["ps", "trainer[*]", "trainer[7]"],
        ["grad ×50"],
        ["Recovery 1: out of memory", "unaffected", "unaffected", "restarted"],
        ["ps", "trainer[1..6,8..1000]"],
        ["in parallel:", "send weights", "receive gradient"],
    ]);
    assert_eq!(browser.value(FAMILIES), folded);
    // The browser also reports the requests that lacked a token.
    let exceptions: Vec<_> =
        browser.complaints().into_iter().filter(|it| !it.contains(r#""source":"network""#)).collect();
    assert_eq!(exceptions, Vec::<String>::new());
}

#[test]
fn the_page_of_a_failed_session_does_not_deny_the_failure() {
    let Some(mut browser) = Browser::start() else { return };
    let shop = Shop::start();
    shop.order("failed", &json!({"fail": true, "doubt": true, "note": HOSTILE}), true);
    browser.open(&format!("http://127.0.0.1:{}/#/sessions/failed", shop.port));
    shop.log_in(&mut browser, "read");
    shows(&mut browser, ".title .phase", &["failed"]);
    assert_eq!(browser.value("document.querySelectorAll('.recoveries, #result').length"), json!(0));
    browser.wait_for(&format!("document.querySelector('#orphans code')?.textContent.includes({})", json!(HOSTILE)));
    check_page(&mut browser);
    browser.value("location.hash = '#/sessions'");
    browser.reads("orphaned steps: 1");
}
