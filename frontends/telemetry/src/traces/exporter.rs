//! The OTLP/HTTP client, configured by `--otlp` and OpenTelemetry's standard environment variables.
//!
//! As the specification requires, an invalid variable is logged and does not stop the node.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use percent_encoding::percent_decode_str;
use rekindle_files::Links;
use rekindle_net::backoff::Backoff;
use tokio_rustls::rustls::crypto::ring;
use ureq::http::{HeaderName, HeaderValue, Uri};
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig};

const PATH: &str = "/v1/traces";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts for one request, before its traces are dropped.
const ATTEMPTS: u32 = 6;
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);
const MAX_RETRY_AFTER: Duration = Duration::from_hours(1);
const MAX_PEM_BYTES: u64 = 4 << 20;
const MAX_REPLY_BYTES: u64 = 1 << 20;
/// The maximum number of characters logged from a collector's message.
const MAX_MESSAGE_CHARS: usize = 300;

/// The URL for traces at the collector with this base URL.
pub fn collector(url: &str) -> Result<String, String> {
    let is_web = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.query().is_none();
    if !url.parse().is_ok_and(is_web) {
        return Err("write it like http://localhost:4318".to_owned());
    }
    Ok(format!("{}{PATH}", url.trim_end_matches('/').trim_end_matches(PATH)))
}

/// Sends traces to one collector.
pub struct Exporter {
    url: String,
    agent: ureq::Agent,
    headers: Vec<(HeaderName, HeaderValue)>,
    gzip: bool,
    /// Resource attributes that replace or add to the node's own.
    pub(super) resource: BTreeMap<String, String>,
    /// The share of recoveries that are sent, from 0 to 1.
    pub(super) sample_ratio: f64,
}

impl Exporter {
    /// `None` if traces are off. `flag` is the value of `--otlp`, which overrides the endpoint variables.
    pub fn from_environment(flag: Option<&str>) -> Option<Self> {
        Self::new(flag, &|name| std::env::var(name).ok()).unwrap_or_else(|error| {
            tracing::warn!(error = format!("{error:#}"), "no traces are exported");
            None
        })
    }

    fn new(flag: Option<&str>, environment: &dyn Fn(&str) -> Option<String>) -> Result<Option<Self>> {
        let variable = |name: &str| environment(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
        let keyword = |name: &str| variable(name).map(|value| value.to_lowercase());
        let option = |name: &str| {
            variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
                .or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
        };
        if keyword("OTEL_SDK_DISABLED").is_some_and(|value| value == "true")
            || keyword("OTEL_TRACES_EXPORTER").is_some_and(|list| !list.split(',').any(|name| name.trim() == "otlp"))
        {
            return Ok(None);
        }
        let url = match (
            flag.map(str::to_owned).or_else(|| variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")),
            option("ENDPOINT"),
        ) {
            (Some(url), _) => url,
            (None, Some(base)) => collector(&base).map_err(|error| anyhow!("OTEL_EXPORTER_OTLP_ENDPOINT: {error}"))?,
            (None, None) => return Ok(None),
        };
        // A collector accepts JSON wherever it accepts `http/protobuf`.
        if flag.is_none() && option("PROTOCOL").is_some_and(|protocol| protocol.eq_ignore_ascii_case("grpc")) {
            bail!(
                "OTEL_EXPORTER_OTLP_PROTOCOL is `grpc`, which is not supported; pass the collector's HTTP port to --otlp"
            );
        }
        let timeout = match option("TIMEOUT").map(|text| text.parse::<u32>()) {
            Some(Ok(0)) => None,
            Some(Ok(milliseconds)) => Some(Duration::from_millis(milliseconds.into())),
            Some(Err(_)) => {
                tracing::warn!("OTEL_EXPORTER_OTLP_TIMEOUT is ignored: it is not a number of milliseconds");
                Some(DEFAULT_TIMEOUT)
            }
            None => Some(DEFAULT_TIMEOUT),
        };
        let config = ureq::Agent::config_builder().timeout_global(timeout).http_status_as_error(false);
        let mut resource: BTreeMap<_, _> = pairs(variable("OTEL_RESOURCE_ATTRIBUTES").as_deref()).collect();
        resource.extend(variable("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        let ratio = variable("OTEL_TRACES_SAMPLER_ARG").and_then(|text| text.parse().ok());
        // A recovery has no parent span.
        let sample_ratio =
            match keyword("OTEL_TRACES_SAMPLER").as_deref().map(|it| it.trim_start_matches("parentbased_")) {
                Some("always_off") => 0.0,
                Some("traceidratio") => ratio.filter(|ratio| (0.0..=1.0).contains(ratio)).unwrap_or(1.0),
                _ => 1.0,
            };
        Ok(Some(Exporter {
            url,
            agent: config.tls_config(tls(&option)?).build().into(),
            headers: pairs(option("HEADERS").as_deref()).filter_map(header).collect(),
            gzip: option("COMPRESSION").is_some_and(|name| name.eq_ignore_ascii_case("gzip")),
            resource,
            sample_ratio,
        }))
    }

    /// Sends one request. Transient failures are retried, no sooner than the collector's `Retry-After` allows. If the collector rejects
    /// some spans, the request fails and is not retried.
    pub(super) async fn send(&self, json: &str) -> Result<()> {
        let body = if self.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(json.as_bytes())?;
            encoder.finish()?
        } else {
            json.as_bytes().to_vec()
        };
        let (mut backoff, mut attempts) = (Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), 0);
        loop {
            let mut request = self.agent.post(&self.url).content_type("application/json");
            for (name, value) in &self.headers {
                request = request.header(name, value);
            }
            let request = if self.gzip { request.header("content-encoding", "gzip") } else { request };
            let body = body.clone();
            let (error, delay) = match tokio::task::spawn_blocking(move || request.send(body)).await? {
                Ok(mut response) if response.status().is_success() => {
                    let read = move || response.body_mut().with_config().limit(MAX_REPLY_BYTES).read_to_vec();
                    return check_reply(&tokio::task::spawn_blocking(read).await?.unwrap_or_default());
                }
                Ok(response) => {
                    let error = anyhow!("HTTP status {}", response.status());
                    if !matches!(response.status().as_u16(), 429 | 502..=504) {
                        return Err(error);
                    }
                    let header = response.headers().get("retry-after").and_then(|value| value.to_str().ok());
                    (error, header.and_then(|text| retry_after(text, SystemTime::now())))
                }
                Err(error) => (error.into(), None),
            };
            attempts += 1;
            if attempts == ATTEMPTS {
                return Err(error);
            }
            tokio::time::sleep(backoff.next_wait().max(delay.unwrap_or_default())).await;
        }
    }
}

/// Reads the `partialSuccess` of a reply. A message without rejected spans is a warning.
fn check_reply(body: &[u8]) -> Result<()> {
    let reply: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let partial = &reply["partialSuccess"];
    let message: String =
        partial["errorMessage"].as_str().unwrap_or_default().chars().take(MAX_MESSAGE_CHARS).collect();
    // The JSON encoding allows a 64-bit integer as a number or as text.
    let count = &partial["rejectedSpans"];
    match count.as_u64().or_else(|| count.as_str()?.parse().ok()).unwrap_or(0) {
        0 if message.is_empty() => {}
        0 => tracing::warn!(warning = message, "the --otlp collector accepted traces with a warning"),
        rejected => bail!("the collector rejected {rejected} spans: {message:?}"),
    }
    Ok(())
}

/// A list such as `a=1,b=x%20y`.
fn pairs(list: Option<&str>) -> impl Iterator<Item = (String, String)> {
    let decoded = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
    let pairs = list.unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(move |(key, value)| (decoded(key), decoded(value)))
}

fn header((name, value): (String, String)) -> Option<(HeaderName, HeaderValue)> {
    let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
    if header.is_none() {
        // Headers hold credentials, so the entry is not logged.
        tracing::warn!("an entry of OTEL_EXPORTER_OTLP_HEADERS is ignored: it is not a valid HTTP header");
    }
    header
}

fn tls(option: &dyn Fn(&str) -> Option<String>) -> Result<TlsConfig> {
    let read = |file: &str| {
        rekindle_files::read_text(Path::new(file), MAX_PEM_BYTES, Links::Followed)
            .with_context(|| format!("cannot read {file}"))
    };
    let certificates = |file: &str| -> Result<Vec<Certificate<'static>>> {
        let found: Vec<_> = ureq::tls::parse_pem(read(file)?.as_bytes())
            .filter_map(|item| if let Ok(PemItem::Certificate(certificate)) = item { Some(certificate) } else { None })
            .collect();
        if found.is_empty() { Err(anyhow!("{file} holds no PEM certificate")) } else { Ok(found) }
    };
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is a large C library")]
    let mut config = TlsConfig::builder().unversioned_rustls_crypto_provider(ring::default_provider().into());
    if let Some(file) = option("CERTIFICATE") {
        config = config.root_certs(RootCerts::new_with_certs(&certificates(&file)?));
    } else {
        // `SSL_CERT_FILE` and `SSL_CERT_DIR` apply. A host without any CA keeps the built-in ones.
        let system = rustls_native_certs::load_native_certs().certs;
        let system: Vec<_> = system.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        if !system.is_empty() {
            config = config.root_certs(RootCerts::new_with_certs(&system));
        }
    }
    if let Some((chain, file)) = option("CLIENT_CERTIFICATE").zip(option("CLIENT_KEY")) {
        let key = PrivateKey::from_pem(read(&file)?.as_bytes()).with_context(|| format!("{file} holds no PEM key"))?;
        config = config.client_cert(Some(ClientCert::new_with_certs(&certificates(&chain)?, key)));
    }
    Ok(config.build())
}

/// The delay that a `Retry-After` header asks for: a number of seconds, or a date.
fn retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    let delay = text.trim().parse().map(Duration::from_secs).ok().or_else(until_date);
    delay.map(|delay| delay.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};
    use std::net::TcpListener;
    use std::time::{Instant, UNIX_EPOCH};

    use super::*;

    fn exporter(flag: Option<&str>, variables: &[(&str, &str)]) -> Option<Exporter> {
        let lookup = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Exporter::new(flag, &lookup).expect("valid settings")
    }

    #[test]
    fn the_standard_variables_choose_the_endpoint_and_the_resource() {
        let (base, traces) =
            (("OTEL_EXPORTER_OTLP_ENDPOINT", "http://a/x/"), ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://b/y"));
        let url = |flag, variables: &[(&str, &str)]| exporter(flag, variables).map(|exporter| exporter.url);
        assert_eq!(url(None, &[]), None);
        assert_eq!(url(None, &[base]).as_deref(), Some("http://a/x/v1/traces"));
        assert_eq!(url(None, &[base, traces]).as_deref(), Some("http://b/y"));
        assert_eq!(url(Some("http://c"), &[base, traces]).as_deref(), Some("http://c"));
        assert_eq!(url(None, &[base, ("OTEL_SDK_DISABLED", "TRUE")]), None);
        assert_eq!(url(None, &[base, ("OTEL_TRACES_EXPORTER", "none")]), None);
        let named = [base, ("OTEL_RESOURCE_ATTRIBUTES", "team=a%20b, service.name=x"), ("OTEL_SERVICE_NAME", "y")];
        let resource = exporter(None, &named).expect("on").resource;
        assert_eq!((resource["team"].as_str(), resource["service.name"].as_str()), ("a b", "y"));
    }

    #[test]
    fn the_cas_of_the_system_are_trusted() {
        let system = rustls_native_certs::load_native_certs().certs;
        match tls(&|_| None).expect("valid settings").root_certs() {
            RootCerts::Specific(trusted) => {
                assert!(trusted.iter().map(Certificate::der).eq(system.iter().map(|der| &der[..])));
            }
            _ => assert!(system.is_empty()),
        }
    }

    #[tokio::test]
    async fn rejected_spans_do_not_count_as_sent() {
        let replies = [
            (r#"{"partialSuccess":{"rejectedSpans":"3","errorMessage":"too old"}}"#, Some("3 spans: \"too old\"")),
            (r#"{"partialSuccess":{"rejectedSpans":2}}"#, Some("2 spans")),
            (r#"{"partialSuccess":{"errorMessage":"deprecated"}}"#, None),
            (r#"{"partialSuccess":{}}"#, None),
            ("OK", None),
        ];
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let collector = std::thread::spawn(move || {
            for (reply, _) in replies {
                let mut stream = BufReader::new(listener.accept().expect("a request").0);
                (&mut stream).lines().map_while(Result::ok).find(String::is_empty);
                stream.read_exact(&mut [0; 2]).expect("the body");
                let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}", reply.len());
                write!(stream.get_mut(), "{head}\r\n\r\n{reply}").expect("sent");
            }
        });
        let exporter = exporter(Some(&url), &[]).expect("on");
        for (reply, expected) in replies {
            match (exporter.send("{}").await, expected) {
                (Ok(()), None) => {}
                (Err(error), Some(expected)) if error.to_string().contains(expected) => {}
                (outcome, _) => panic!("{reply}: {outcome:?}"),
            }
        }
        collector.join().expect("one request for each reply");
    }

    #[test]
    fn retry_after_may_be_a_date() {
        let now = UNIX_EPOCH + Duration::from_secs(784_111_770);
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:49:37 GMT", now), Some(Duration::from_secs(7)));
        assert_eq!(retry_after("Sun Nov  6 08:49:37 1994", now), Some(Duration::from_secs(7)));
        assert_eq!(retry_after("soon", now), None);
    }

    #[tokio::test]
    async fn a_request_has_its_headers_and_waits_as_the_collector_asks() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let collector = std::thread::spawn(move || {
            ["429 Busy\r\nRetry-After: 2", "200 OK"].map(|answer| {
                let mut stream = BufReader::new(listener.accept().expect("a request").0);
                let head: Vec<_> =
                    (&mut stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
                stream.read_exact(&mut [0; 2]).expect("the body");
                let received = Instant::now();
                write!(stream.get_mut(), "HTTP/1.1 {answer}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
                    .expect("sent");
                (head, received)
            })
        });
        let exporter =
            exporter(Some(&url), &[("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20a=")]).expect("on");
        exporter.send("{}").await.expect("sent at the second attempt");
        let [(head, first), (_, second)] = collector.join().expect("two requests");
        assert!(head.iter().any(|line| line == "authorization: Bearer a="), "{head:?}");
        assert!(second - first >= Duration::from_secs(2));
    }
}
