//! S3 servers and settings that differ from AWS's.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::sync::Mutex;

use super::*;

/// The objects of the only bucket; `None` if it does not exist.
type Objects = Arc<Mutex<Option<HashMap<String, Vec<u8>>>>>;

/// A server that knows `GET`, `PUT` and `DELETE`, and ignores `If-None-Match`.
fn serve() -> (String, Objects) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    let objects: Objects = Arc::new(Mutex::new(Some(HashMap::new())));
    let served = Arc::clone(&objects);
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| answer(&stream, &served)));
    (endpoint, objects)
}

fn answer(mut stream: &TcpStream, objects: &Objects) {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).expect("a body");
    let words: Vec<&str> = head[0].split(' ').collect();
    // A proxy receives the whole URL.
    let key = words[1].split_once("/checkpoints/").expect("the bucket").1;
    let error = |code: &str| {
        let xml = format!(
            "<?xml version=\"1.0\"?>\n<Error>\n<Code>{code}</Code>\n<Message>It is not there</Message></Error>"
        );
        (404, xml.into_bytes())
    };
    let (status, body) = match (objects.lock().expect("no panic").as_mut(), words[0]) {
        (None, _) => error("NoSuchBucket"),
        (Some(objects), "PUT") => {
            objects.insert(key.to_owned(), body);
            (200, Vec::new())
        }
        (Some(objects), "DELETE") => {
            objects.remove(key);
            (204, Vec::new())
        }
        (Some(objects), _) => objects.get(key).map_or_else(|| error("NoSuchKey"), |object| (200, object.clone())),
    };
    let head =
        format!("HTTP/1.1 {status} -\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.into_bytes(), body].concat()).expect("the client reads");
}

fn open(variables: impl IntoIterator<Item = (String, String)>) -> Result<Blobs, String> {
    let url = "s3://checkpoints/jobs";
    Ok(Blobs::new(Backend::Bucket(Bucket::with(variables, url)?), url))
}

fn with(endpoint: &str, name: &str, value: &str) -> HashMap<String, String> {
    let mut variables = s3_variables(endpoint);
    variables.insert(name.to_owned(), value.to_owned());
    variables
}

async fn save(blobs: &Blobs) -> Result<Blob, String> {
    blobs.save(&session("s"), name(1), 9).await
}

#[tokio::test]
async fn a_restart_keeps_the_store_id_on_a_server_that_ignores_conditions() {
    let (endpoint, _) = serve();
    let saved = save(&open(s3_variables(&endpoint)).expect("a store")).await.expect("saved");
    let restarted = open(s3_variables(&endpoint)).expect("a store");
    assert_eq!(restarted.0.backend.id().await.expect("an id"), saved.store);
    restarted.text(&session("s"), ROLE, &saved).await.expect("it is there");
}

#[tokio::test]
async fn a_missing_bucket_is_an_outage_and_the_error_names_it() {
    let (endpoint, objects) = serve();
    let blobs = open(s3_variables(&endpoint)).expect("a store");
    let saved = save(&blobs).await.expect("saved");
    let bucket = objects.lock().expect("no panic").take();
    let fetched = blobs.text(&session("s"), ROLE, &saved).await;
    let is_named =
        |why: &str| why.starts_with("s3://checkpoints/jobs: NoSuchBucket: It is not there") && !why.contains('\n');
    assert!(matches!(&fetched, Err(FetchError::Failed(why)) if is_named(why)), "{fetched:?}");
    assert!(matches!(save(&blobs).await, Err(why) if is_named(&why)));
    *objects.lock().expect("no panic") = bucket;
    blobs.text(&session("s"), ROLE, &saved).await.expect("it was never lost");
}

#[tokio::test]
async fn a_setting_deletes_without_the_bulk_call() {
    let (endpoint, objects) = serve();
    *objects.lock().expect("no panic") = Some([("jobs/a".to_owned(), vec![1])].into());
    let bucket = Bucket::with(with(&endpoint, "AWS_DISABLE_BULK_DELETE", "true"), "s3://checkpoints/jobs");
    bucket.expect("a bucket").remove("a").await.expect("deleted");
    assert_eq!(*objects.lock().expect("no panic"), Some(HashMap::new()));
}

#[tokio::test]
async fn a_line_break_after_a_value_is_ignored() {
    let (endpoint, _) = serve();
    let variables =
        with(&endpoint, "AWS_SESSION_TOKEN", "token").into_iter().map(|(name, value)| (name, value + "\r\n"));
    save(&open(variables).expect("a store")).await.expect("saved");
}

#[tokio::test]
async fn requests_go_through_a_proxy() {
    let (proxy, _) = serve();
    let mut variables = with("http://127.0.0.1:1", "AWS_PROXY_URL", &proxy);
    variables.remove("AWS_PROXY_EXCLUDES");
    save(&open(variables).expect("a store")).await.expect("saved");
}

#[test]
fn an_unusable_setting_is_refused_at_start_without_repeating_it() {
    for (name, value, reason) in [
        ("AWS_ENDPOINT", "127.0.0.1:9000", "has no scheme"),
        ("AWS_ENDPOINT", "http://127.0.0.1:port", "is not a URL"),
        ("AWS_ENDPOINT", "ftp://127.0.0.1", "is not a URL"),
        ("AWS_ACCESS_KEY_ID", "hunter2\nsecond line", "line break"),
        ("AWS_SESSION_TOKEN", "hunter2\u{201d}", "not ASCII"),
        ("AWS_REGION", "us east", "not a region name"),
        ("AWS_CA_BUNDLE", "/no/such/file", "No such file"),
    ] {
        let error = open(with("http://127.0.0.1:1", name, value)).expect_err(value);
        assert!(error.starts_with(name) && error.contains(reason) && !error.contains("hunter2"), "{error}");
    }
    let error = Bucket::with(s3_variables("http://127.0.0.1:1"), "s3://my bucket").expect_err("a space");
    assert!(error.contains("not a bucket name"), "{error}");
}
