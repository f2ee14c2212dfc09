//! Implements `rekindle dev`, which keeps an embedded cluster running and deploys the app again whenever a source file is saved.

use std::convert::Infallible;
use std::net::{TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::Result;
use rekindle_agent::DEV_ROOT_VARIABLE;
use rekindle_agent::python::INSTALL_VARIABLE;
use rekindle_console::apps::app_file::AppFile;
use rekindle_console::apps::bundle::{self, NotPortable};
use rekindle_console::apps::lint::Lint;
use rekindle_console::exit;
use rekindle_console::terminal::output::{Output, Tone, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_model::limits::BUNDLE_BYTES;
use rekindle_model::printable;
use rekindle_net::secret::ClusterSecret;
use rekindle_proto::v1;
use rekindle_rpc::{Client, normalise};
use rekindle_web::{Access, Site};
use serde_json::json;

use super::{embedded, lint};
use crate::args::Global;
use crate::args::apps::Dev;
use crate::commands::data_dir::DataFolder;
use crate::commands::{Interrupts, block_on_agent, text};

const SCAN_INTERVAL: Duration = Duration::from_millis(250);
/// Only these files trigger a deployment, because others, such as logs and databases, may change constantly.
const WATCHED_EXTENSIONS: [&str; 11] = ["py", "ts", "mts", "cts", "js", "mjs", "cjs", "scr", "toml", "yaml", "yml"];
const ERROR_CHARS: usize = 20_000;

pub(crate) fn run(args: &Dev, global: &Global, output: &Output) -> Result<ExitCode> {
    let addresses = global.endpoints.iter().map(|endpoint| loopback(endpoint)).collect::<Result<Vec<_>>>()?;
    if global.tls.transport()?.is_tls() {
        return Err(exit::usage(
            "`dev` does not support TLS\nhint: leave out the --tls flags, and unset REKINDLE_TLS_*",
        ));
    }
    // Read the secret file first, so that a mistyped path fails instead of getting a new secret.
    global.secret_file.as_deref().map(ClusterSecret::read).transpose()?;
    block_on_agent(async {
        let loaded = SystemTime::now();
        let app = AppFile::read_local(&args.app.file, &args.app.env, Lint::Brief).await?;
        let mut interrupts = Interrupts::new()?;
        let web = rekindle_web::listen(args.web)?;
        let data = DataFolder::new(args.data_dir.clone())?;
        let secret_file = global.secret_file.clone();
        let config = SiteConfig {
            addresses,
            secret_file,
            public_url: Some(embedded::public_url(&web)?),
            resources: args.resources.clone(),
            ..SiteConfig::new(data.path().to_owned(), &global.log)
        };
        let site = embedded::start(config).await?;
        let server = Server { args, global, output, site: &site, data_dir: data.path() };
        let outcome = tokio::select! {
            _ = interrupts.next() => Ok(ExitCode::SUCCESS),
            error = site.refusal() => Err(error),
            Err(error) = server.serve(app, loaded, web) => Err(error),
        };
        site.stop_or_kill(async { _ = interrupts.next().await }).await;
        outcome
    })
}

fn loopback(endpoint: &str) -> Result<String> {
    let endpoint = normalise(endpoint)?;
    let host = endpoint.rsplit_once(':').map_or("", |(host, _)| host);
    let is_local =
        host == "localhost" || endpoint.parse::<std::net::SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    if is_local && let Some(address) = endpoint.to_socket_addrs()?.min() {
        return Ok(address.to_string());
    }
    Err(exit::usage(format!(
        "`dev` listens on --endpoints, and {endpoint} is not a loopback address\nhint: unset REKINDLE_ENDPOINTS"
    )))
}

struct Server<'a> {
    args: &'a Dev,
    global: &'a Global,
    output: &'a Output,
    site: &'a LocalSite,
    data_dir: &'a Path,
}

impl Server<'_> {
    /// `loaded` is when the import of `app` began.
    async fn serve(&self, app: AppFile, loaded: SystemTime, web: TcpListener) -> Result<Infallible> {
        let mut sources = Sources { directory: app.description.project.root.clone(), others: app.other_files() };
        let mut seen = sources.scan();
        let deployed = self.deploy(app).await?;
        self.announce(&deployed, web)?;
        let now = SystemTime::now();
        if seen.iter().any(|(_, _, modified)| modified.is_some_and(|time| (loaded..now).contains(&time))) {
            // A file was saved during startup, so force another deployment.
            seen.clear();
        }
        loop {
            seen = sources.changed(&seen).await;
            let redeployed = async {
                let app = AppFile::read_local(&self.args.app.file, &self.args.app.env, Lint::Brief).await?;
                sources.others = app.other_files();
                self.deploy(app).await
            };
            self.report(redeployed.await)?;
        }
    }

    /// Workers run a copy of the code, so that a broken save reaches neither running sessions nor new ones.
    async fn deploy(&self, mut app: AppFile) -> Result<v1::DeployReply> {
        lint::warn(&app, self.output);
        // The interpreter that has just imported the app is on this host.
        app.add_environment(&[(INSTALL_VARIABLE.to_owned(), "0".to_owned())])?;
        let root = app.description.project.root.to_string_lossy().into_owned();
        app.add_environment(&[(DEV_ROOT_VARIABLE.to_owned(), root)])?;
        embedded::allow_debugging(&mut app, self.data_dir)?;
        let request = match app.bundled(BUNDLE_BYTES) {
            Err(error) if error.is::<NotPortable>() => {
                let warning = self.output.paint_error(Tone::Change, "warning:");
                let problem = printable::lines(&error.to_string(), ERROR_CHARS);
                say(&format!("{warning} workers run in place, without a copy of the code: {problem}"));
                // A changed manifest gives a new revision, and so new worker processes.
                let stamp = humantime::format_rfc3339_nanos(SystemTime::now()).to_string();
                app.set("build", &stamp)?;
                app.in_place()?
            }
            request => request?,
        };
        embedded::deploy(self.site, self.global, request).await
    }

    fn announce(&self, deployed: &v1::DeployReply, web: TcpListener) -> Result<()> {
        let (endpoints, url) = (self.site.endpoints(), format!("http://{}", web.local_addr()?));
        let access = Access::of(web.local_addr()?, self.global.secret_file.is_some());
        let site = Site::new(&web, Client::connect(endpoints)?, access)?.with_callbacks(self.site.client()?);
        rekindle_web::serve(web, site.with_origins(&self.args.origins))?;
        let v1::DeployReply { app, revision, .. } = deployed;
        let ready = json!({"event": "ready", "app": app, "revision": revision, "endpoints": endpoints, "web": url});
        self.output.value(&ready, |_| {
            format!(
                "{}\nendpoints  {}\nweb UI     {url}\nHTTP API   {url}/api/v1\n\
                 ready; try `rekindle session start --app {} --input JSON --wait`. Ctrl-C stops the cluster",
                text::deployed(deployed),
                endpoints.join(","),
                shown(app),
            )
        })
    }

    fn report(&self, outcome: Result<v1::DeployReply>) -> Result<()> {
        match outcome {
            Ok(deployed) => {
                let v1::DeployReply { app, revision, created, .. } = &deployed;
                let event = json!({"event": "deployed", "app": app, "revision": revision, "created": created});
                self.output.value(&event, |_| text::deployed(&deployed))
            }
            Err(error) => {
                let (error, label) = (format!("{error:#}"), self.output.paint_error(Tone::Bad, "error:"));
                let text = printable::lines(error.trim_end(), ERROR_CHARS);
                say(&format!("{label} {text}\nthe previous version stays in use until the next save"));
                if !self.output.is_text() {
                    self.output.line(json!({"event": "failed", "error": error}))?;
                }
                Ok(())
            }
        }
    }
}

/// The files whose change causes a deployment.
struct Sources {
    directory: PathBuf,
    /// Protocols, executables and `.env` files, which a bundle may lack.
    others: Vec<PathBuf>,
}

/// The size and modification time of each file.
type Scan = Vec<(PathBuf, u64, Option<SystemTime>)>;

impl Sources {
    fn scan(&self) -> Scan {
        let is_watched = |path: &PathBuf| WATCHED_EXTENSIONS.iter().any(|it| rekindle_files::has_extension(path, it));
        // An unreadable directory counts as a change, and the deployment then reports it.
        let files = tokio::task::block_in_place(|| bundle::files(&self.directory)).unwrap_or_default();
        let files = files.into_iter().map(|file| self.directory.join(file.path)).filter(is_watched);
        let stat = |path: PathBuf| path.metadata().ok().map(|it| (path, it.len(), it.modified().ok()));
        let mut scan: Scan = files.chain(self.others.iter().cloned()).filter_map(stat).collect();
        scan.sort();
        scan.dedup();
        scan
    }

    /// Returns once the files differ from `seen` and have stopped changing, so that no half-written file is deployed.
    async fn changed(&self, seen: &Scan) -> Scan {
        let mut previous = seen.clone();
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            let now = self.scan();
            if now != *seen && now == previous {
                return now;
            }
            previous = now;
        }
    }
}
