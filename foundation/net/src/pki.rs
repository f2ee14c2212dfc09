//! A certificate authority for clusters that have no other: a CA key, and certificates for nodes, agents and clients.

pub mod certificate;
pub mod existing;
pub mod join_token;

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rekindle_files::{Links, UserFile};

const DAY: Duration = Duration::from_hours(24);
/// The file with the private key of the CA. No node, agent or client needs it.
pub const CA_KEY: &str = "ca-key.pem";
/// Certificates are backdated by this much, because clocks differ.
const CLOCK_SKEW: Duration = Duration::from_hours(1);
/// Workers and other hosts keep copies of the CA's certificate, which a renewal does not reach.
const CA_DAYS: u32 = 3_653;
const MAX_KEY_BYTES: u64 = 16 << 10;

/// The kinds of certificate and their key usages. Nodes and agents are both servers and clients; clients never listen.
const CERTIFICATE_PROFILES: [(&str, &[ExtendedKeyUsagePurpose]); 3] = [
    ("node", &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]),
    ("agent", &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]),
    ("client", &[ExtendedKeyUsagePurpose::ClientAuth]),
];

/// The key that signs certificates, and their validity period.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    days: u32,
}

impl CertificateAuthority {
    /// Opens the CA of the directory, or creates one. `days` applies to the certificates that it issues.
    pub fn open(folder: &Path, days: u32) -> Result<Self> {
        let file = folder.join(CA_KEY);
        if file.symlink_metadata().is_err() && existing::is_issued(folder) {
            bail!(
                "{} is missing, and a running cluster would reject certificates of a new CA\n\
                 hint: put the key back to renew the certificates, or name an empty directory to create a new CA",
                file.display()
            );
        }
        let key = key(&file)?;
        existing::check_ca(folder, key.public_key_raw())?;
        let mut params = params_valid_for(CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        // Derive the name from the key, so that different CAs have different names and the same key keeps its name.
        let number = hex::encode(&params.key_identifier(&key)[..4]);
        params.distinguished_name.push(DnType::CommonName, format!("Rekindle {number}"));
        let certificate = params.self_signed(&key)?.pem();
        Ok(CertificateAuthority { issuer: Issuer::new(params, key), certificate, days })
    }

    /// Issues or renews the certificates in the subdirectories `node`, `agent` and `client`.
    pub fn issue(&self, folder: &Path, hosts: &[String]) -> Result<()> {
        CERTIFICATE_PROFILES
            .into_iter()
            .try_for_each(|(part, purposes)| self.certify(&folder.join(part), hosts, purposes))
    }

    /// An existing key is kept, so that a concurrent reader always finds a matching key and certificate.
    fn certify(&self, folder: &Path, hosts: &[String], purposes: &[ExtendedKeyUsagePurpose]) -> Result<()> {
        rekindle_files::ensure_private_dir(folder, &["key.pem"], Links::Followed)?;
        let key = key(&folder.join("key.pem"))?;
        let mut params = params_valid_for(self.days)?;
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.extended_key_usages = purposes.to_vec();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        for (name, text) in [("ca.pem", &self.certificate), ("cert.pem", &certificate)] {
            let file = folder.join(name);
            rekindle_files::rewrite(&file, text, UserFile::Output)
                .with_context(|| format!("cannot write {}", file.display()))?;
        }
        Ok(())
    }
}

/// The key in a file, or a new one.
fn key(file: &Path) -> Result<KeyPair> {
    match rekindle_files::read_text(file, MAX_KEY_BYTES, Links::Refused) {
        Ok(text) => KeyPair::from_pem(&text).with_context(|| format!("{} holds no key", file.display())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let key = KeyPair::generate()?;
            rekindle_files::rewrite(file, &key.serialize_pem(), UserFile::Output)
                .with_context(|| format!("cannot write {}", file.display()))?;
            Ok(key)
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

/// Certificate parameters that are valid from now for `days` days.
fn params_valid_for(days: u32) -> Result<CertificateParams> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).context("the clock is wrong")?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(CLOCK_SKEW);
    params.not_after = date_time_ymd(1970, 1, 1) + (now + DAY * days);
    Ok(params)
}
