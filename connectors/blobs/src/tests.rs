//! Tests that apply to every blob store, run on a directory and on an S3-compatible server.

mod s3_servers;

use std::collections::HashMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rekindle_model::ids::{Generation, Incarnation, SessionId};
use rekindle_model::values::checkpoint_files::{BlobName, Content};
use tempfile::TempDir;

use super::*;

const ROLE: RoleId = RoleId(2);
const MAX_BYTES: u64 = 25 << 20;

fn session(name: &str) -> SessionKey {
    (SessionId(name.to_owned()), Generation(7))
}

fn name(number: u64) -> BlobName {
    BlobName { incarnation: Incarnation(1), number, position: 10 * number }
}

impl Blobs {
    /// Writes a checkpoint of this size as releases up to 0.8.0 did.
    async fn save(&self, session: &SessionKey, name: BlobName, bytes: usize) -> Result<Blob, String> {
        let failed = |error: io::Error| format!("{}: {}", self.0.url, describe(&error));
        let store = self.0.backend.id().await.map_err(failed)?;
        let path = format!("{}/{name}", self.role_path(session, ROLE));
        match self.write(&path, Box::new(io::Cursor::new(vec![b'x'; bytes])), MAX_BYTES).await {
            Ok(ContentDigest { bytes, hash }) => Ok(Blob { store, name, bytes, hash, content: Content::Json }),
            Err(CopyError::From(error) | CopyError::To(error)) => Err(failed(error)),
            Err(CopyError::TooLong) => Err("too long".to_owned()),
        }
    }

    async fn text(&self, session: &SessionKey, role: RoleId, blob: &Blob) -> Result<Vec<u8>, FetchError> {
        let mut bytes = Vec::new();
        self.fetch(session, role, blob, &mut bytes).await.map(|()| bytes)
    }
}

/// Returns a store in a directory, and its path.
fn in_directory(folder: &TempDir) -> (Blobs, PathBuf) {
    let root = folder.path().join("blobs");
    let blobs = Blobs::open(&format!("file://{}", root.display())).expect("a store");
    blobs.set_cluster(&[0xab; 2]);
    (blobs, root)
}

async fn keeps_what_it_is_given(blobs: &Blobs) {
    let s1 = session("s1");
    // A small blob, and one large enough for a multipart upload.
    for (number, bytes) in [(1, 2), (2, 25 << 20)] {
        let saved = blobs.save(&s1, name(number), bytes).await.expect("saved");
        assert!(blobs.text(&s1, ROLE, &saved).await.expect("it is there") == vec![b'x'; bytes], "another text");
        assert!(matches!(blobs.text(&s1, RoleId(1), &saved).await, Err(FetchError::Lost(_))), "that is another role");
        let other = Blob { hash: [0; 32], ..saved };
        assert!(matches!(blobs.text(&s1, ROLE, &other).await, Err(FetchError::Lost(why)) if why.ends_with("damaged")));
        let elsewhere = Blob { store: StoreId(1), ..saved };
        blobs.text(&s1, ROLE, &elsewhere).await.expect("a copy from another store has the right hash");
        assert!(matches!(blobs.text(&s1, RoleId(1), &elsewhere).await, Err(FetchError::Elsewhere(_))));
    }
    assert_eq!(blobs.save(&s1, name(4), 26 << 20).await, Err("too long".to_owned()));
}

async fn removes_what_nobody_needs(blobs: &Blobs) {
    let s2 = session("s2");
    for number in 1..=4 {
        blobs.save(&s2, name(number), 9).await.expect("saved");
    }
    let path = blobs.role_path(&s2, ROLE);
    blobs.0.backend.remove(&format!("{path}/1-2-20")).await.expect("removed");
    let mut left = blobs.0.backend.list(&path).await.expect("a list");
    left.sort();
    assert_eq!(left, ["1-1-10", "1-3-30", "1-4-40"]);
    assert!(blobs.0.backend.list(blobs.cluster_path()).await.expect("a list").contains(&"s2".to_owned()));
    blobs.0.backend.clear(&blobs.session_path(&s2)).await.expect("removed");
    assert!(blobs.0.backend.list(&path).await.expect("a list").is_empty());
}

#[tokio::test]
async fn a_directory_is_a_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let (blobs, _) = in_directory(&folder);
    keeps_what_it_is_given(&blobs).await;
    removes_what_nobody_needs(&blobs).await;
}

#[tokio::test]
async fn a_store_that_cannot_be_listed_counts_as_held() {
    let folder = tempfile::tempdir().expect("a directory");
    let (blobs, root) = in_directory(&folder);
    blobs.save(&session("s1"), name(1), 2).await.expect("saved");
    assert!(!blobs.is_held().await);
    fs::remove_dir_all(&root).expect("removed");
    fs::write(&root, "").expect("writable");
    assert!(blobs.is_held().await);
}

#[tokio::test]
async fn a_missing_blob_is_lost_only_if_the_store_is_the_same() {
    let folder = tempfile::tempdir().expect("a folder");
    let (blobs, root) = in_directory(&folder);
    let s1 = session("s1");
    let saved = blobs.save(&s1, name(1), 9).await.expect("saved");
    let file = root.join("abab/s1/7/2/1-1-10");
    fs::write(&file, "\"xxxxxxy\"").expect("it is there, and writable");
    assert!(matches!(blobs.text(&s1, ROLE, &saved).await, Err(FetchError::Lost(why)) if why.ends_with("is damaged")));
    fs::remove_file(&file).expect("it is there");
    assert!(matches!(blobs.text(&s1, ROLE, &saved).await, Err(FetchError::Lost(why)) if why.ends_with("is missing")));
    // Simulate an unmounted directory.
    fs::rename(&root, folder.path().join("elsewhere")).expect("it is there");
    fs::create_dir(&root).expect("a folder");
    assert!(matches!(blobs.text(&s1, ROLE, &saved).await, Err(FetchError::Failed(_))));
    assert!(blobs.save(&s1, name(2), 9).await.is_err());
    let (another, _) = in_directory(&folder);
    assert!(matches!(another.text(&s1, ROLE, &saved).await, Err(FetchError::Elsewhere(_))));
}

/// Settings with which every request goes to this endpoint, whatever proxy the environment names.
fn s3_variables(endpoint: &str) -> HashMap<String, String> {
    let variables = [
        ("AWS_ENDPOINT", endpoint),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_PROXY_URL", "http://127.0.0.1:1"),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// A local S3 server. Install it with `pip install 'moto[server]'`.
struct S3 {
    process: Child,
    port: u16,
}

impl S3 {
    /// `None` if `moto_server` is not installed.
    fn start() -> Option<Self> {
        let port = rekindle_testkit::reserve_port();
        let mut command = Command::new("moto_server");
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]).stdout(Stdio::null()).stderr(Stdio::null());
        let server = S3 { process: command.spawn().ok()?, port };
        let deadline = std::time::Instant::now() + Duration::from_secs(60);
        while !server.put("/checkpoints") {
            assert!(std::time::Instant::now() < deadline, "the server does not answer");
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(server)
    }

    fn put(&self, path: &str) -> bool {
        let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) else { return false };
        let request = format!("PUT {path} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: 0\r\n\r\n");
        let mut answer = String::new();
        stream.write_all(request.as_bytes()).is_ok()
            && stream.read_to_string(&mut answer).is_ok()
            && answer.contains(" 200 ")
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
async fn s3_is_a_store() {
    let Some(server) = S3::start() else {
        return rekindle_testkit::skip("there is no `moto_server` to test S3 with");
    };
    let service = s3_variables(&format!("http://127.0.0.1:{}", server.port));
    let url = "s3://checkpoints/below/here";
    let backend = Backend::Bucket(Bucket::with(service, url).expect("a bucket"));
    let blobs = Blobs::new(backend, url);
    blobs.set_cluster(&[1; 16]);
    keeps_what_it_is_given(&blobs).await;
    removes_what_nobody_needs(&blobs).await;
}
