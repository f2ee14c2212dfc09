//! TLS connections: which are accepted, which are rejected, and what both sides report.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use rekindle_testkit::reserve_port;

use crate::harness::cluster::Cluster;
use crate::harness::support::{REKINDLE, Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};
use crate::ui::web::call;

/// A CA.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("signed").pem();
        Authority { issuer: Issuer::new(params, key), certificate }
    }

    /// Writes a `--tls-dir` directory with a certificate for `host` that expires at the end of `year`.
    fn certify(&self, folder: &Path, host: &str, year: i32) {
        let mut params = CertificateParams::new(vec![host.to_owned()]).expect("a host");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = date_time_ymd(year, 12, 31);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed").pem();
        fs::create_dir_all(folder).expect("a folder");
        for (name, text) in
            [("ca.pem", &self.certificate), ("cert.pem", &certificate), ("key.pem", &key.serialize_pem())]
        {
            rekindle_files::replace(&folder.join(name), text.as_bytes()).expect("written");
        }
    }
}

const FAR_FUTURE_YEAR: i32 = 4000;

/// A TLS node with its own CA.
struct Site {
    cluster: Cluster,
    authority: Authority,
    /// The port of its web UI.
    page: u16,
}

impl Site {
    /// Starts a node with a certificate for `host`.
    fn start(host: &str) -> Self {
        let (cluster, authority, page) = (Cluster::new(1), Authority::new("ours"), reserve_port());
        let certificates = cluster.path("node");
        authority.certify(&certificates, host, FAR_FUTURE_YEAR);
        authority.certify(&cluster.path("client"), "localhost", FAR_FUTURE_YEAR);
        let (web, certificates) = (format!("127.0.0.1:{page}"), certificates.to_str().expect("UTF-8"));
        let cluster = cluster.start(&["--color", "never", "--log", "info", "--web", &web, "--tls-dir", certificates]);
        wait_for("the node to listen", || TcpStream::connect(&cluster.endpoints[0]).is_ok());
        Site { cluster, authority, page }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    fn log(&self) -> String {
        self.cluster.node_log(0)
    }

    /// Runs `cluster status` with the certificates in a directory.
    fn status(&self, certificates: Option<&str>) -> Output {
        let mut command =
            rekindle(["cluster", "status", "--endpoints", &self.cluster.endpoints[0], "--timeout", "30s"]);
        if let Some(folder) = certificates {
            command.arg("--tls-dir").arg(self.path(folder));
        }
        finish(&mut command)
    }

    fn serves(&self) -> bool {
        self.status(Some("client")).status.success()
    }

    /// Checks that the connection is rejected, and that both sides report why.
    fn refuses(&self, certificates: Option<&str>, client_hears: &str, log_says: &str) {
        let refused = self.status(certificates);
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(1), "{said}");
        assert!(said.contains(client_hears), "{said}");
        wait_for(log_says, || self.log().contains(log_says));
    }
}

#[test]
fn the_web_ui_reaches_the_cluster_over_tls() {
    let site = Site::start("127.0.0.1");
    wait_for("the page", || TcpStream::connect(("127.0.0.1", site.page)).is_ok());
    let shown = || call(site.page, "GET /api/cluster", &["Host: 127.0.0.1"], "");
    wait_for("the page to show the cluster", || shown().0 == 200);
    assert!(shown().2.contains("\"reachable\":true"), "{:?}", shown());
}

#[test]
fn a_client_without_a_certificate_from_the_ca_gets_a_clear_error() {
    let site = Site::start("127.0.0.1");
    wait_for("the node to lead", || site.serves());
    site.refuses(None, "this port requires TLS", "it does not speak TLS");
    site.authority.certify(&site.path("old"), "localhost", 2020);
    site.refuses(Some("old"), "our certificate, which has expired", "its certificate has expired");
    // The client does not trust the node's CA.
    let other = Authority::new("theirs");
    other.certify(&site.path("foreign"), "localhost", FAR_FUTURE_YEAR);
    site.refuses(Some("foreign"), "its certificate is from another CA", "from another CA");
    // Now the client trusts the node, but the node does not trust the client.
    fs::copy(site.path("client").join("ca.pem"), site.path("foreign").join("ca.pem")).expect("copied");
    site.refuses(Some("foreign"), "our certificate, which is from another CA", "its certificate is from another");
    assert!(site.serves(), "nobody else notices");
}

#[test]
fn garbage_and_unfinished_handshakes_are_disconnected() {
    let site = Site::start("127.0.0.1");
    wait_for("the node to lead", || site.serves());
    let connect = || {
        let stream = TcpStream::connect(&site.cluster.endpoints[0]).expect("a connection");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout");
        stream
    };
    // Start a 512-byte handshake record, and trickle its bytes.
    let mut slow: Vec<TcpStream> = (0..100).map(|_| connect()).collect();
    for stream in &mut slow {
        stream.write_all(&[0x16, 3, 1, 2, 0, 1]).expect("sent");
    }
    let mut garbage = connect();
    garbage.write_all(&[0x16; 4096]).expect("sent");
    garbage.shutdown(Shutdown::Write).expect("open");
    // Reads until the connection closes, cleanly or not.
    drop(garbage.read_to_end(&mut Vec::new()));
    assert!(site.serves(), "others are served meanwhile");
    for mut stream in slow {
        let ended = stream.read_to_end(&mut Vec::new());
        let waits = |error: &std::io::Error| error.kind() == std::io::ErrorKind::WouldBlock;
        assert!(!ended.is_err_and(|error| waits(&error)), "it is still connected after {TEST_TIMEOUT:?}");
    }
    let told = site.log().lines().filter(|line| line.contains("rejected a connection")).count();
    assert!((1..10).contains(&told), "{told} lines for a hundred connections");
    assert!(site.serves());
}

#[test]
fn a_running_node_reloads_its_certificates() {
    let site = Site::start("elsewhere");
    site.refuses(Some("client"), "its certificate is for other hosts", "it rejected our certificate");
    site.authority.certify(&site.path("node"), "127.0.0.1", FAR_FUTURE_YEAR);
    wait_for("the node to show the new one", || site.serves());
    wait_for("the log line", || site.log().contains("reloaded the certificates: new"));
}

#[test]
fn the_commands_printed_by_tls_create_start_a_cluster() {
    let folder = tempfile::tempdir().expect("a folder");
    let made = finish(rekindle(["tls", "create", "tls", "-o", "json"]).current_dir(folder.path()));
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let start = last_json(&made)["start"].as_array().expect("commands").clone();
    let ports: Vec<(String, String)> = ["7101", "7102", "7103", "7104", "7201"]
        .map(|port| (format!(":{port}"), format!(":{}", reserve_port())))
        .into();
    let moved = |text: &str| ports.iter().fold(text.to_owned(), |text, (given, free)| text.replace(given, free));
    let shell = |line: &str| {
        let line = moved(line);
        let path = Path::new(REKINDLE).parent().expect("a folder").display().to_string();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {line}")]).current_dir(folder.path()).stdin(Stdio::null());
        command.env("PATH", format!("{path}:{}", std::env::var("PATH").unwrap_or_default()));
        command
    };
    let lines: Vec<&str> = start.iter().map(|line| line.as_str().expect("text")).collect();
    let (status, others) = lines.split_last().expect("commands");
    assert_eq!(others.len(), 4, "three nodes and an agent");
    let _running: Vec<Running> = others
        .iter()
        .zip(1..)
        .map(|(line, number)| {
            let log = fs::File::create(folder.path().join(format!("{number}.log"))).expect("writable");
            Running::start(shell(line).stdout(Stdio::null()).stderr(log))
        })
        .collect();
    wait_for("the agent to be there", || {
        let asked = finish(&mut shell(&format!("{status} -o json")));
        asked.status.success() && last_json(&asked)["agents"][0]["live"] == true
    });
    let token = folder.path().join("tls/join-token");
    fs::write(&token, moved(&fs::read_to_string(&token).expect("a token"))).expect("written");
    let join = last_json(&made)["join"].as_str().expect("a command").to_owned();
    let _joined = Running::start(shell(&join).stdout(Stdio::null()).stderr(Stdio::null()));
    let health = status.replace("cluster status", "health").replace(":7103", ":7104");
    wait_for("the fourth node to serve", || finish(&mut shell(&health)).status.success());
    let twice = finish(&mut shell(&join));
    assert!(String::from_utf8_lossy(&twice.stderr).contains("another node is running on"), "{twice:?}");
    let wrong = finish(&mut shell(&join.replace("join-token", "secret")));
    assert!(String::from_utf8_lossy(&wrong.stderr).contains("holds no join token"), "{wrong:?}");
    // Regenerated certificates come from the same CA.
    let again = finish(rekindle(["tls", "create", "tls"]).current_dir(folder.path()));
    assert!(again.status.success(), "{}", String::from_utf8_lossy(&again.stderr));
    assert!(finish(&mut shell(status)).status.success());
}

#[test]
fn renewal_keeps_the_hosts_and_the_ca() {
    let folder = tempfile::tempdir().expect("a directory");
    let create = |name: &str, flags: &[&str]| {
        finish(rekindle(["tls", "create", name, "-o", "json"]).args(flags).current_dir(folder.path()))
    };
    let hosts = ["one.example", "192.0.2.7", "2001:db8::1"];
    assert!(create("tls", &["--host", &hosts.join(",")]).status.success());
    assert_eq!(last_json(&create("tls", &[]))["hosts"], serde_json::json!(hosts));
    let fewer = create("tls", &["--host", "one.example"]);
    assert!(String::from_utf8_lossy(&fewer.stderr).contains("not valid for 192.0.2.7"), "{fewer:?}");

    let (key, ca) = (folder.path().join("tls/ca-key.pem"), folder.path().join("tls/node/ca.pem"));
    let before = fs::read(&ca).expect("a certificate");
    fs::remove_file(&key).expect("a key");
    assert!(last_json(&create("tls", &[]))["error"].to_string().contains("ca-key.pem is missing"));
    assert!(!key.exists() && create("other", &[]).status.success());
    fs::copy(folder.path().join("other/ca-key.pem"), &key).expect("a key");
    assert!(last_json(&create("tls", &[]))["error"].to_string().contains("another CA"));
    assert_eq!(fs::read(&ca).expect("a certificate"), before);
}
