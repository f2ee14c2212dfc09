//! Reads the files that an earlier `tls create` wrote, because a renewal must keep their CA and host names.

use std::path::{Path, PathBuf};

use crate::transport::certificates;
use anyhow::{Context, Result, ensure};

use super::certificate::alternative_names;
use super::{CA_KEY, CERTIFICATE_PROFILES};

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
