//! Captures the agents' log at level `WARN` and above.

use std::io::{self, Write};
use std::sync::{Mutex, OnceLock};

use tracing::Level;

use crate::leader::TEST_TIMEOUT;

static TEXT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        TEXT.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing the log of all tests in this process.
pub(crate) fn listen() {
    static ONCE: OnceLock<()> = OnceLock::new();
    ONCE.get_or_init(|| {
        tracing_subscriber::fmt().with_max_level(Level::WARN).with_ansi(false).with_writer(|| Log).init();
    });
}

/// The lines so far that contain `text`.
pub(crate) fn lines(text: &str) -> Vec<String> {
    let log = String::from_utf8(TEXT.lock().unwrap().clone()).unwrap();
    log.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

/// Waits for a line that contains `text`.
pub(crate) async fn line(text: &str) {
    let written = async {
        while lines(text).is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, written).await.unwrap_or_else(|_| panic!("nothing is logged of `{text}`"));
}
