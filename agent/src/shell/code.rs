//! Prepares a revision's code, interpreter and dependencies on this host.
//!
//! They are prepared once, in the agent's cache, and stay there while the revision is in use.

mod archive;
mod container;
mod lease_file;
mod written;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rekindle_blobs::Blobs;
use rekindle_files::Links;
use rekindle_launch::WORKING_DIRECTORY_FILE;
use rekindle_launch::cache::{Cache, Entry};
use rekindle_launch::python::{self, Dependencies, Interpreter, Project, Variables};
use rekindle_model::cluster::workers::ProcessLimits;
use rekindle_model::ids::{Incarnation, SessionId};
use rekindle_model::revision::roles::RoleSettings;
use rekindle_model::revision::{Code, RevisionSpec};
use rekindle_os::lookup::SearchPath;
use rekindle_processes::log::{LogSink, WorkerLog};
use rekindle_proto::DEPLOYMENT_FILE_VARIABLE;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use self::lease_file::LeaseFile;
use super::workers::mask::Mask;
use super::workers::templates::Templates;

/// Names the role that a worker loads before it is ready.
pub(super) const ROLE_VARIABLE: &str = "REKINDLE_WORKER_ROLE";
/// With the value 0, for an app or an agent, every worker starts cold.
const FORK_VARIABLE: &str = "REKINDLE_FORK";
/// Workers that start this soon after a failed preparation fail with the same cause, instead of repeating it one after the other.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(3);

/// The agent's cache, which is created with the first revision.
pub(super) struct CodeStore {
    root: Option<PathBuf>,
    cache: OnceLock<Cache>,
    /// Holds the bundles that are too large for the log.
    pub(super) blobs: OnceLock<Blobs>,
    log: LogSink,
    /// The expiry time of the agent's lease, as sent to the keeper.
    lease: watch::Receiver<Option<u64>>,
    /// Created with the first container.
    lease_file: OnceLock<LeaseFile>,
}

impl CodeStore {
    /// Without a `root`, the cache is temporary.
    pub(super) fn new(root: Option<PathBuf>, log: LogSink, lease: watch::Receiver<Option<u64>>) -> Arc<Self> {
        let (cache, blobs, lease_file) = Default::default();
        Arc::new(CodeStore { root, cache, blobs, log, lease, lease_file })
    }

    fn lease_file(&self) -> io::Result<&Path> {
        if let Some(file) = self.lease_file.get() {
            return Ok(file.path());
        }
        let file = LeaseFile::create(self.cache()?, self.lease.clone())?;
        Ok(self.lease_file.get_or_init(|| file).path())
    }

    fn cache(&self) -> io::Result<&Cache> {
        if let Some(cache) = self.cache.get() {
            return Ok(cache);
        }
        let cache = Cache::open(self.root.as_deref());
        let cache = cache.map_err(|error| io::Error::other(format!("cannot create the code cache: {error}")))?;
        Ok(self.cache.get_or_init(|| cache.keeping(written::has_any)))
    }
}

/// How to start a worker.
pub(super) struct Launch {
    pub(super) command: Vec<String>,
    pub(super) directory: PathBuf,
    pub(super) environment: Variables,
    /// Further variables, whose values must not appear in the command.
    pub(super) secrets: Variables,
    pub(super) mask: Mask,
    pub(super) limits: ProcessLimits,
    /// Whether a template may fork the worker.
    pub(super) may_fork: bool,
}

pub(super) struct CodeDir {
    pub(super) spec: Arc<RevisionSpec>,
    pub(super) templates: Templates,
    store: Arc<CodeStore>,
    runtime: Handle,
    /// Locked only by threads that may block.
    prepared: Mutex<Prepared>,
    /// The warnings about its processes that have been logged.
    warnings: Mutex<HashSet<String>>,
}

#[derive(Default)]
struct Prepared {
    /// The unpacked bundle, with its hash.
    bundle: Option<(Entry, String)>,
    /// Keyed by the program name in the command.
    interpreters: HashMap<String, Interpreter>,
    /// The Python package that is embedded in the binary, unpacked for containers.
    package: Option<Entry>,
    /// The time and cause of the last failed preparation, by role.
    failures: HashMap<Option<usize>, (Instant, String)>,
}

impl CodeDir {
    pub(super) fn new(spec: Arc<RevisionSpec>, store: Arc<CodeStore>) -> Self {
        let (templates, prepared, warnings) = Default::default();
        CodeDir { spec, templates, store, runtime: Handle::current(), prepared, warnings }
    }

    /// Whether no process of this revision has had this warning yet.
    pub(super) fn is_new_warning(&self, text: &str) -> bool {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).insert(text.to_owned())
    }

    /// `role` indexes the spec's roles. An installation continues if the caller stops waiting, and does not delay the agent's exit.
    pub(super) async fn launch(self: &Arc<Self>, role: Option<usize>) -> Result<Launch, String> {
        let (this, (sender, launch)) = (Arc::clone(self), oneshot::channel());
        let thread = std::thread::Builder::new().name("code".to_owned());
        thread.spawn(move || drop(sender.send(this.launch_blocking(role)))).map_err(|error| error.to_string())?;
        launch.await.map_err(|error| error.to_string())?
    }

    fn launch_blocking(&self, role: Option<usize>) -> Result<Launch, String> {
        let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, cause)) = prepared.failures.get(&role).filter(|(at, _)| at.elapsed() < FAILURE_TIMEOUT) {
            return Err(cause.clone());
        }
        self.prepare(&mut prepared, role.and_then(|role| self.spec.roles.get(role))).map_err(|error| {
            prepared.failures.insert(role, (Instant::now(), error.to_string()));
            error.to_string()
        })
    }

    fn prepare(&self, prepared: &mut Prepared, role: Option<&RoleSettings>) -> io::Result<Launch> {
        let (secrets, mask) = Mask::load(&self.spec, role).map_err(io::Error::other)?;
        let limits = role.map_or_default(|role| role.limits.clone());
        let root = self.directory(prepared)?;
        let directory = if prepared.bundle.is_some() { working_directory(&root)? } else { root.clone() };
        let own = role.map(|role| &role.command).filter(|own| !own.is_empty());
        let (mut command, mut environment) = (own.unwrap_or(&self.spec.command).clone(), self.spec.environment.clone());
        environment.extend(role.map(|role| (ROLE_VARIABLE.to_owned(), role.name.clone())));
        environment.insert("REKINDLE_SECRET_NAMES".to_owned(), Mask::variables(&self.spec));
        environment.insert("REKINDLE_CODE_ROOT".to_owned(), root.to_string_lossy().into_owned());
        if let Some(image) = role.and_then(|role| role.image.as_deref()) {
            let package = prepared.package.take().map_or_else(|| python::package(self.store.cache()?), Ok)?;
            let package = prepared.package.insert(package).path();
            let lease = self.store.lease_file()?;
            return container::wrap(
                Launch { command, directory, environment, secrets, mask, limits, may_fork: false },
                image,
                (&root, written::releases(&root).filter(|_| prepared.bundle.is_some())),
                package,
                lease,
            );
        }
        let Some((program, arguments)) = command.split_first_mut() else {
            return Err(io::Error::other("its command is empty"));
        };
        let mut may_fork = false;
        if arguments.iter().take(2).eq(["-m", "rekindle"].iter()) {
            // The deployer's virtual environment may be deleted with the source.
            if !prepared.interpreters.get(program).is_some_and(|interpreter| interpreter.program().exists()) {
                let interpreter = self.interpreter(program, &directory, prepared.bundle.as_ref())?;
                prepared.interpreters.insert(program.clone(), interpreter);
            }
            let interpreter = &prepared.interpreters[program];
            environment.extend(interpreter.variables(&self.spec.environment));
            may_fork = interpreter.has_templates()
                && arguments.get(2).is_some_and(|command| command == "worker")
                && allows_forks(role, &environment);
            *program = interpreter.program().to_string_lossy().into_owned();
        } else if Path::new(program).is_absolute() && !Path::new(program).exists() {
            *program = file_name(program).to_owned();
        }
        Ok(Launch { command, directory, environment, secrets, mask, limits, may_fork })
    }

    fn directory(&self, prepared: &mut Prepared) -> io::Result<PathBuf> {
        let hash = match (&self.spec.code, &prepared.bundle) {
            (Code::Directory(path), _) => return Ok(path.into()),
            (_, Some((entry, _))) => return Ok(entry.path().to_owned()),
            (Code::Bundle(bundle), None) => blake3::hash(bundle),
            (Code::Stored(reference), None) => reference.hash.into(),
        };
        let (cache, digest) = (self.store.cache()?, hash.to_hex()[..32].to_owned());
        // The releases in one group share the files that their workers write.
        let source = self.spec.environment.get(DEPLOYMENT_FILE_VARIABLE).filter(|mark| *mark != "1");
        let source = source.map_or_default(|path| format!("@{:.16}", blake3::hash(path.as_bytes()).to_hex()));
        let name = (&*format!("bundles-{}{source}", self.spec.app), digest.as_str());
        let entry = cache.entry(name, archive::is_intact, |path, _| archive::unpack(self.bundle()?.as_ref(), path));
        let entry = entry.map_err(|error| io::Error::other(format!("its code bundle cannot be unpacked: {error}")))?;
        let shadowed = written::adopt(entry.path()).map_err(|error| {
            io::Error::other(format!("the files of its earlier releases cannot be linked: {error}"))
        })?;
        for path in shadowed {
            self.log(&format!(
                "`{}` is the file that the app's workers have written, not the uploaded one",
                path.display()
            ));
        }
        Ok(prepared.bundle.insert((entry, digest)).0.path().to_owned())
    }

    /// Returns the code archive. The blob store verifies its hash.
    fn bundle(&self) -> io::Result<Bytes> {
        let reference = match &self.spec.code {
            Code::Bundle(bundle) => return Ok(bundle.clone()),
            Code::Stored(reference) => reference.clone(),
            Code::Directory(_) => return Err(io::Error::other("the revision has none")),
        };
        let no_store = "it is in a blob store, and this agent has none\nhint: give every agent the same `--blobs URL`";
        let blobs = self.store.blobs.get().cloned().ok_or_else(|| io::Error::other(no_store))?;
        self.log(&format!("fetching {} MiB of code from {}", reference.bytes >> 20, blobs.url()));
        let (sender, loaded) = std::sync::mpsc::channel();
        self.runtime.spawn(async move { drop(sender.send(blobs.await_value(&reference).await)) });
        loaded.recv().map_err(io::Error::other)?.map(|bundle| bundle.data).map_err(io::Error::other)
    }

    fn log(&self, text: &str) {
        let session = SessionId(self.spec.app.clone());
        (self.store.log)(&WorkerLog { session: &session, role: "install", incarnation: Incarnation(0), text });
    }

    /// Finds the interpreter, whose path on this host may differ from the path on the host that deployed the app.
    fn interpreter(
        &self,
        program: &str,
        directory: &Path,
        bundle: Option<&(Entry, String)>,
    ) -> io::Result<Interpreter> {
        let (cache, variables) = (self.store.cache()?, &self.spec.environment);
        let path = python::variable("PATH", variables).unwrap_or_default();
        let places = SearchPath::new(directory, Some(path.as_ref()));
        let mut found = Err(io::Error::other("this host has no Python\nhint: install Python 3.10 or later"));
        for program in [program, file_name(program), "python3"].iter().filter_map(|name| places.find(name).ok()) {
            found = found.or_else(|_| Interpreter::probe(&program, variables, cache));
        }
        let project = Project::find(directory, bundle.map(|(root, _)| root.path()));
        let interpreter = found?.in_project(&project, cache)?;
        let Some((_, digest)) = bundle else { return Ok(interpreter) };
        let Some(dependencies) = Dependencies::read(&project, variables)? else { return Ok(interpreter) };
        interpreter.with(&dependencies, (&self.spec.app, digest), variables, cache, &mut |text| self.log(text))
    }
}

impl Drop for CodeDir {
    fn drop(&mut self) {
        let prepared = std::mem::take(self.prepared.get_mut().unwrap_or_else(PoisonError::into_inner));
        let Some(cache) = self.store.cache.get().cloned().filter(|_| prepared.bundle.is_some()) else { return };
        // If the thread cannot be spawned, the cache is garbage-collected when the next revision is dropped.
        drop(std::thread::Builder::new().name("code".to_owned()).spawn(move || {
            drop(prepared);
            cache.collect();
        }));
    }
}

/// Libraries may read a role's devices and secrets from the environment when they are imported. Forked workers share a hash seed.
fn allows_forks(role: Option<&RoleSettings>, environment: &Variables) -> bool {
    role.is_none_or(|role| role.resources.is_empty() && role.secrets.is_empty())
        && python::variable("PYTHONHASHSEED", environment).is_some_and(|seed| seed != "random")
        && python::variable(FORK_VARIABLE, environment).is_none_or(|value| value != "0")
}

fn working_directory(root: &Path) -> io::Result<PathBuf> {
    let inside = match rekindle_files::read_text(&root.join(WORKING_DIRECTORY_FILE), 4096, Links::Followed) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(root.to_owned()),
        text => PathBuf::from(text?),
    };
    if !inside.components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(io::Error::other(format!("{WORKING_DIRECTORY_FILE} names no directory of the code bundle")));
    }
    Ok(root.join(inside))
}

fn file_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}
