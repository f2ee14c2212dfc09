//! A headless browser: Debian's `chromium`, controlled through its debugging pipe.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::support::{Running, TEST_TIMEOUT, wait_for};

const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
/// The debugging pipe uses descriptors 3 and 4.
const SHELL: &str = "exec \"$0\" \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";

/// Only one browser runs at a time, because each uses much of a small machine.
static BROWSER_LOCK: Mutex<()> = Mutex::new(());

pub(crate) struct Browser {
    _process: Running,
    asks: ChildStdin,
    answers: mpsc::Receiver<Value>,
    asked: u64,
    /// The page that is open.
    page: Option<String>,
    /// Errors from the page.
    complaints: Vec<String>,
    _folder: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Browser {
    /// Starts a browser. If none is installed, prints a notice and returns `None`.
    pub(crate) fn start() -> Option<Self> {
        let answers =
            |name: &&&str| Command::new(name).arg("--version").output().is_ok_and(|said| said.status.success());
        let Some(name) = NAMES.iter().find(answers) else {
            rekindle_testkit::skip("there is no browser; `apt-get install chromium` brings one");
            return None;
        };
        let turn = BROWSER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let folder = tempfile::tempdir().expect("a folder");
        let mut process = Running::start(
            Command::new("sh")
                .args(["-c", SHELL, name, "--headless", "--remote-debugging-pipe", "--disable-gpu"])
                // No sandbox, because it only loads our own page and may run as root.
                .args(["--no-sandbox", "--disable-dev-shm-usage"])
                .arg(format!("--user-data-dir={}", folder.path().display()))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let (asks, said) = process.0.stdin.take().zip(process.0.stdout.take()).expect("piped");
        let (sender, answers) = mpsc::channel();
        std::thread::spawn(move || {
            for message in BufReader::new(said).split(0).map_while(Result::ok) {
                let message = serde_json::from_slice(&message).expect("JSON");
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let mut browser = Browser {
            _process: process,
            asks,
            answers,
            asked: 0,
            page: None,
            complaints: Vec::new(),
            _folder: folder,
            _turn: turn,
        };
        let target = browser.call("Target.createTarget", &json!({ "url": "about:blank" }))["targetId"].clone();
        let attached = browser.call("Target.attachToTarget", &json!({ "targetId": target, "flatten": true }));
        browser.page = attached["sessionId"].as_str().map(str::to_owned);
        for part in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(part, &json!({}));
        }
        Some(browser)
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.ask(method, parameters).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn ask(&mut self, method: &str, parameters: &Value) -> Result<Value, Value> {
        self.asked += 1;
        let mut call = json!({ "id": self.asked, "method": method, "params": parameters });
        if let Some(page) = &self.page {
            call["sessionId"] = json!(page);
        }
        write!(self.asks, "{call}\0").expect("it listens");
        loop {
            let mut said = self.answers.recv_timeout(TEST_TIMEOUT).expect("it answers");
            if said["id"] == self.asked {
                return if said["error"].is_null() { Ok(said["result"].take()) } else { Err(said["error"].take()) };
            }
            if ["Runtime.exceptionThrown", "Log.entryAdded"].iter().any(|complaint| said["method"] == *complaint) {
                self.complaints.push(said["params"].to_string());
            }
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        self.call("Page.navigate", &json!({ "url": url }));
    }

    /// The value of an expression in the page.
    pub(crate) fn value(&mut self, expression: &str) -> Value {
        let mut said = self.call("Runtime.evaluate", &evaluate(expression));
        assert_eq!(said["exceptionDetails"], Value::Null, "{expression}");
        said["result"]["value"].take()
    }

    /// Waits until a JavaScript condition holds. Works before the page has loaded.
    pub(crate) fn wait_for(&mut self, condition: &str) {
        wait_for(condition, || {
            self.ask("Runtime.evaluate", &evaluate(condition)).is_ok_and(|said| said["result"]["value"] == json!(true))
        });
    }

    /// Waits until the page contains `text`.
    pub(crate) fn reads(&mut self, text: &str) {
        self.wait_for(&format!("document.body?.innerText.includes({})", json!(text)));
    }

    pub(crate) fn press(&mut self, key: &str, code: u32) {
        for kind in ["keyDown", "keyUp"] {
            let text = if key == "Enter" && kind == "keyDown" { "\r" } else { "" };
            let pressed = json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", &pressed);
        }
    }

    /// Resizes the window.
    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Takes the page's errors so far.
    pub(crate) fn complaints(&mut self) -> Vec<String> {
        std::mem::take(&mut self.complaints)
    }
}

fn evaluate(expression: &str) -> Value {
    json!({ "expression": expression, "awaitPromise": true, "returnByValue": true })
}
