//! Reads the files that an earlier `tls create` wrote, because a renewal must keep their CA and host names.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::transport::certificates;
use anyhow::{Context, Result, ensure};

use super::der::element;
use super::{CA_KEY, CERTIFICATE_PROFILES};

/// The DER encoding of the object identifier of the extension `subjectAltName`.
const SUBJECT_ALT_NAME: [u8; 5] = [0x06, 0x03, 0x55, 0x1d, 0x11];
const BOOLEAN: u8 = 0x01;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;

/// The existing files with this name in the `node`, `agent` and `client` subdirectories.
fn files(directory: &Path, name: &str) -> impl Iterator<Item = PathBuf> {
    CERTIFICATE_PROFILES.into_iter().map(move |(part, _)| directory.join(part).join(name)).filter(|file| file.exists())
}

/// Whether certificates were issued into the directory before.
pub fn is_issued(directory: &Path) -> bool {
    files(directory, "ca.pem").chain(files(directory, "cert.pem")).next().is_some()
        || directory.join("join-token").exists()
}

/// Fails unless every `ca.pem` in the directory trusts the CA with this public key.
pub(super) fn check_ca(directory: &Path, public_key: &[u8]) -> Result<()> {
    for file in files(directory, "ca.pem") {
        // A damaged file is replaced.
        let Ok(trusted) = certificates(&file) else { continue };
        ensure!(
            trusted.iter().any(|ca| ca.windows(public_key.len()).any(|bytes| bytes == public_key)),
            "{CA_KEY} belongs to another CA than {}\n\
             hint: put the right key back to renew the certificates, or name an empty directory to create a new CA",
            file.display()
        );
    }
    Ok(())
}

/// The host names and addresses of the existing certificates, in their order. Empty if there are no certificates.
pub fn hosts(directory: &Path) -> Result<Vec<String>> {
    let Some(file) = files(directory, "cert.pem").next() else { return Ok(Vec::new()) };
    let names = certificates(&file)?.first().and_then(|certificate| alternative_names(certificate));
    names.with_context(|| format!("{} names no hosts", file.display()))
}

fn alternative_names(certificate: &[u8]) -> Option<Vec<String>> {
    let at = certificate.windows(SUBJECT_ALT_NAME.len()).position(|bytes| bytes == SUBJECT_ALT_NAME)?;
    let (mut tag, mut value, rest) = element(&certificate[at + SUBJECT_ALT_NAME.len()..])?;
    if tag == BOOLEAN {
        // The flag `critical` precedes the value.
        (_, value, _) = element(rest)?;
    }
    let (_, mut list, _) = element(value)?;
    let mut names = Vec::new();
    while !list.is_empty() {
        (tag, value, list) = element(list)?;
        match tag {
            DNS_NAME => names.push(str::from_utf8(value).ok()?.to_owned()),
            IP_ADDRESS => {
                let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
                names.push(v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()?.to_string());
            }
            _ => {}
        }
    }
    Some(names)
}
