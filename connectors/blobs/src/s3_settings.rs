//! Builds the S3 client from `AWS_…` variables.
//!
//! `object_store` panics on the first request if a setting does not fit into a URL or a header, so settings are checked here.

use std::path::Path;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{Certificate, ClientConfigKey, ClientOptions, RetryConfig};
use rekindle_files::Links;
use tonic::codegen::http::Uri;

/// The timeout of each read from the service. There is no limit on a whole request: a checkpoint can have many gigabytes.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Additional trusted CAs, as for the AWS command line. `SSL_CERT_FILE` replaces the system's CAs instead.
const CA_BUNDLE_VARIABLE: &str = "AWS_CA_BUNDLE";
const MAX_CA_BUNDLE_BYTES: u64 = 4 << 20;

/// The client for a bucket. No request is sent yet.
pub(super) fn client(bucket: &str, variables: impl IntoIterator<Item = (String, String)>) -> Result<AmazonS3, String> {
    if bucket.is_empty() || !is_plain(bucket) {
        return Err(format!("`{}` is not a bucket name: use letters, digits, `.`, `-` and `_`", bucket.escape_debug()));
    }
    // Fails only if it is installed already.
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is a large C library")]
    drop(tokio_rustls::rustls::crypto::ring::default_provider().install_default());
    let mut options = ClientOptions::new().with_timeout_disabled().with_read_timeout(READ_TIMEOUT);
    let mut settings = Vec::new();
    for (name, value) in variables.into_iter().filter(|(name, _)| name.starts_with("AWS_")) {
        // A value that was read from a file often ends in a line break.
        let value = value.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}');
        if value.is_empty() {
            continue;
        }
        if name == CA_BUNDLE_VARIABLE {
            options = certificates(value)?.into_iter().fold(options, ClientOptions::with_root_certificate);
        } else if let Ok(key) = name.to_ascii_lowercase().parse() {
            settings.push((key, checked(key, value).map_err(|reason| format!("{name} {reason}"))?));
        }
    }
    let is_http = settings
        .iter()
        .any(|(key, value)| matches!(key, Key::Endpoint | Key::S3Endpoint) && value.starts_with("http://"));
    // The caller retries too, and reports a failure that lasts.
    let retries = RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(30), ..RetryConfig::default() };
    let builder = AmazonS3Builder::new().with_client_options(options.with_allow_http(is_http)).with_retry(retries);
    let builder = settings.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let builder = builder.with_bucket_name(bucket);
    // A minimal image has no system CAs. Plain HTTP and `AWS_CA_BUNDLE` work without them; a missing CA shows on the first request.
    let without_system_cas = builder.clone().with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
    builder.build().or_else(|error| without_system_cas.build().map_err(|_| super::errors::describe(&error)))
}

/// Validates a setting, and returns the value to use. Errors never quote a value that may be a secret.
fn checked(key: Key, value: &str) -> Result<String, String> {
    match key {
        Key::Client(ClientConfigKey::ProxyCaCertificate) => Ok(value.to_owned()),
        _ if value.contains(char::is_control) => {
            Err("contains a line break or another control character; remove it".to_owned())
        }
        Key::Endpoint | Key::S3Endpoint | Key::StsEndpoint | Key::MetadataEndpoint => endpoint(value),
        Key::Region | Key::DefaultRegion if !is_plain(value) => {
            Err("is not a region name such as `us-east-1`".to_owned())
        }
        Key::AccessKeyId | Key::Token if !value.is_ascii() => {
            Err("contains a character that is not ASCII; remove it".to_owned())
        }
        _ => Ok(value.to_owned()),
    }
}

fn endpoint(value: &str) -> Result<String, String> {
    if !value.contains("://") {
        return Err("has no scheme; start it with `https://` or `http://`".to_owned());
    }
    let invalid = |reason: String| format!("is not a URL such as `https://HOST:PORT`: {reason}");
    let url = reqwest::Url::parse(value).map_err(|error| invalid(error.to_string()))?;
    if !matches!(url.scheme(), "http" | "https") || url.query().is_some() || url.fragment().is_some() {
        return Err(invalid("it has another scheme, a query or a fragment".to_owned()));
    }
    url.as_str().parse::<Uri>().map_err(|error| invalid(error.to_string()))?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

fn certificates(file: &str) -> Result<Vec<Certificate>, String> {
    let unusable = |reason: String| format!("{CA_BUNDLE_VARIABLE}: cannot use {file}: {reason}");
    let pem = rekindle_files::read(Path::new(file), MAX_CA_BUNDLE_BYTES, Links::Followed);
    let found = Certificate::from_pem_bundle(&pem.map_err(|error| unusable(error.to_string()))?);
    found
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or_else(|| unusable("it contains no certificate in PEM format".to_owned()))
}

fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
