//! Serves `/livez` and `/readyz` for `serve --health`. These probes have their own threads, so that a busy runtime does not fail them.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::serving::worker::Worker;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES: u64 = 16 << 10;

/// Answers until the process ends.
pub(super) fn listen(listener: TcpListener, worker: Arc<Worker>) {
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let worker = Arc::clone(&worker);
            let _ = thread::Builder::new().spawn(move || answer(&stream, &worker));
        }
    });
}

fn answer(mut stream: &TcpStream, worker: &Worker) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut lines = BufReader::new(stream.take(REQUEST_BYTES)).lines();
    let request = lines.next().transpose()?.unwrap_or_default();
    // Closing a socket with unread headers would reset it.
    while lines.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
    let problem = worker.problem();
    let (status, text) = match (request.split([' ', '?']).nth(1), problem.as_deref()) {
        (Some("/readyz"), Some(problem)) => ("503 Service Unavailable", problem),
        (Some("/readyz" | "/livez"), _) => ("200 OK", "ok"),
        _ => ("404 Not Found", "use /livez or /readyz"),
    };
    stream.write_all(format!("HTTP/1.0 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n{text}\n").as_bytes())
}
