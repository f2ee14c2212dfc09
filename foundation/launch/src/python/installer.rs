//! Installs an app's dependencies into a virtual environment of the cache, with uv, or with pip where there is no uv.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rekindle_os::extensions::sync_file_system;
use rekindle_os::lookup::SearchPath;
use tempfile::{NamedTempFile, TempDir};

use super::dependencies::{Dependencies, Plan, Source};
use super::pip_config::{PipConfig, UV_INDEX_VARIABLES};
use super::poetry_lock::{self, Origin};
use super::project::package_name;
use super::{Interpreter, Variables, package, variable};
use crate::cache::Cache;

const INSTALL_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Lines of an installer's output that are part of its error.
const TAIL_LINES: usize = 12;

impl Interpreter {
    /// Returns the interpreter of a virtual environment with the dependencies installed, building it unless it is cached.
    ///
    /// `app` names the cache's group, and `code` the directory's content. `progress` receives lines for a log.
    pub fn with(
        &self,
        dependencies: &Dependencies,
        (app, code): (&str, &str),
        variables: &Variables,
        cache: &Cache,
        progress: &mut dyn FnMut(&str),
    ) -> io::Result<Interpreter> {
        let plan = dependencies.plan()?;
        let key = blake3::hash(format!("{:?}", (&self.base, self.version, dependencies.identity(code))).as_bytes());
        let name = (&*format!("environments-{app}"), &key.to_hex()[..32]);
        let is_intact = |environment: &Path| environment.join("bin/python").exists();
        let environment = cache.entry(name, is_intact, |environment, lock| {
            progress(&format!("installing the dependencies of {}", dependencies.file()));
            let pip = PipConfig::read(self.program.ancestors().nth(2), variables);
            let mut installer =
                Installer { dependencies, plan: &plan, pip, environment, variables: variables.clone(), lock, progress };
            let outcome = match find_uv(&self.base, variables) {
                Some(uv) => installer.uv(&uv, self, cache),
                None => installer.pip(&self.base, cache),
            };
            // Installers do not fsync, and a cache entry that is marked complete must survive a power failure.
            outcome.and_then(|()| sync_file_system(environment))
        });
        let environment = environment.map_err(|error| {
            io::Error::other(format!("cannot install the dependencies of {}: {error}", dependencies.file()))
        })?;
        cache.collect();
        let interpreter = Interpreter::probe(&environment.path().join("bin/python"), variables, cache)?;
        Interpreter { environment: Some(environment), ..interpreter }.in_project(&dependencies.project, cache)
    }
}

/// Looks for uv next to this binary, in `PATH`, or next to the interpreter.
fn find_uv(python: &Path, variables: &Variables) -> Option<PathBuf> {
    let path = variable("PATH", variables).unwrap_or_default();
    SearchPath::new(python.parent()?, Some(path.as_ref())).find("uv").ok()
}

#[derive(Clone, Copy)]
enum Tool<'a> {
    /// `overrides` is the file that excludes `rekindle`.
    Uv {
        program: &'a Path,
        overrides: &'a Path,
    },
    Pip,
}

struct Installer<'a> {
    dependencies: &'a Dependencies,
    plan: &'a Plan,
    pip: PipConfig,
    environment: &'a Path,
    variables: Variables,
    lock: &'a File,
    progress: &'a mut dyn FnMut(&str),
}

impl Installer<'_> {
    fn uv(&mut self, uv: &Path, interpreter: &Interpreter, cache: &Cache) -> io::Result<()> {
        let (python, _configuration) = (&interpreter.base, self.adopt_pip_indexes()?);
        // The agent's user may have no home directory.
        let downloads = cache.entry(("uv", "cache"), |_| true, |_, _| Ok(()))?;
        if variable("UV_CACHE_DIR", &self.variables).is_none() {
            self.set("UV_CACHE_DIR", downloads.path());
        }
        self.set("UV_PROJECT_ENVIRONMENT", self.environment);
        self.set("VIRTUAL_ENV", self.environment);
        self.variables.insert("UV_PYTHON_DOWNLOADS".into(), "never".into());
        let create = ["venv", "--quiet", "--no-project", "--python"].map(OsStr::new);
        self.run("uv venv", Command::new(uv).args(create).arg(python).arg(self.environment))?;

        let (mut command, python) = (Command::new(uv), self.environment.join("bin/python"));
        if self.dependencies.source == Source::Lock {
            command.args(["sync", "--frozen", "--no-default-groups", "--no-install-project"]);
            return self.run("uv", command.args(["--no-install-package", "rekindle", "--python"]).arg(python));
        }
        let mut never = rekindle_files::temporary_file()?;
        writeln!(never, "rekindle; sys_platform == 'never'")?;
        let tool = Tool::Uv { program: uv, overrides: never.path() };
        if self.dependencies.source == Source::Project {
            // Install from `pyproject.toml` itself, so that `tool.uv.sources` applies.
            let (name, mut command) = self.install_command(tool);
            return self.run(name, command.args(["-r", "pyproject.toml"]).args(&self.dependencies.implied));
        }
        self.follow_plan(tool)
    }

    /// Makes uv use the indexes that pip would use, for as long as the returned directory exists.
    fn adopt_pip_indexes(&mut self) -> io::Result<Option<TempDir>> {
        let pip = &self.pip;
        for (name, value) in [("SSL_CERT_FILE", pip.certificates()), ("UV_INSECURE_HOST", pip.trusted_hosts())] {
            if let Some(value) = value.filter(|_| variable(name, &self.variables).is_none()) {
                self.variables.insert(name.to_owned(), value.trim().to_owned());
            }
        }
        let has_main_index =
            self.dependencies.lines.iter().any(|it| it.starts_with("--index-url") || it.starts_with("-i"));
        let Some(text) = pip.system_file_for_uv(has_main_index, &self.variables) else { return Ok(None) };
        let directory = rekindle_files::temporary_directory("rekindle-uv-")?;
        fs::create_dir(directory.path().join("uv"))?;
        // The URLs may contain passwords.
        rekindle_files::create_new(&directory.path().join("uv/uv.toml"))?.write_all(text.as_bytes())?;
        self.set("XDG_CONFIG_DIRS", directory.path());
        Ok(Some(directory))
    }

    fn follow_plan(&mut self, tool: Tool<'_>) -> io::Result<()> {
        let Dependencies { lines, implied, .. } = self.dependencies;
        let (batches, roots, pins) = match self.plan {
            Plan::Resolve(index) => {
                let origin = Origin { index: index.clone(), has_hashes: false };
                return self.install(tool, &origin, &[&lines[..], implied].concat(), &[]);
            }
            Plan::Locked { batches, roots, pins } => (batches, roots, pins),
        };
        for (origin, lines) in batches {
            self.install(tool, origin, lines, &["--no-deps"])?;
        }
        let constraints = self.requirements(pins)?;
        let (path, anywhere) = (constraints.path().to_string_lossy(), Origin::default());
        // This installs nothing, and fails if the locked packages do not meet the requirements.
        let verified = self.install(tool, &anywhere, roots, &["--no-index", "-c", &path]);
        verified.map_err(|error| io::Error::other(format!("{error}\n{}", poetry_lock::HINT)))?;
        let is_locked = |line: &&String| batches.values().flatten().any(|it| package_name(it) == package_name(line));
        let missing: Vec<String> = implied.iter().filter(|line| !is_locked(line)).cloned().collect();
        self.install(tool, &anywhere, &missing, &["-c", &path])
    }

    fn install_command(&self, tool: Tool<'_>) -> (&'static str, Command) {
        let Tool::Uv { program, overrides } = tool else {
            let mut command = Command::new(self.environment.join("bin/pip"));
            command.args(["install", "--no-input", "--disable-pip-version-check", "--progress-bar=off"]);
            return ("pip", command);
        };
        let (mut command, python) = (Command::new(program), self.environment.join("bin/python"));
        command.args(["pip", "install", "--python"]).arg(python).arg("--overrides").arg(overrides);
        ("uv", command)
    }

    fn install(&mut self, tool: Tool<'_>, origin: &Origin, lines: &[String], flags: &[&str]) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let ((name, mut command), mut requirements) = (self.install_command(tool), self.requirements(lines)?);
        // The URL may contain a password, so it must not be an argument.
        match (origin.index.as_ref().map(|index| self.pip.with_credentials(index, &self.variables)), tool) {
            (None, _) => {}
            // In a file, this option also removes pip's extra indexes.
            (Some(url), Tool::Pip) => writeln!(requirements, "--index-url {url}")?,
            // The hashes exclude other packages of the same name, so the host's indexes can stay for build requirements.
            (Some(url), Tool::Uv { .. }) if origin.has_hashes => {
                command.env("UV_INDEX", url).args(["--index-strategy", "first-index"]);
            }
            (Some(url), Tool::Uv { .. }) => {
                for variable in UV_INDEX_VARIABLES.into_iter().chain(["UV_CONFIG_FILE", "UV_FIND_LINKS"]) {
                    command.env_remove(variable);
                }
                command.env("UV_DEFAULT_INDEX", url).arg("--no-config");
            }
        }
        command.args(flags).args(origin.has_hashes.then_some("--require-hashes"));
        self.run(name, command.arg("-r").arg(requirements.path()))
    }

    fn pip(&mut self, python: &Path, cache: &Cache) -> io::Result<()> {
        if self.dependencies.source == Source::Lock {
            return Err(io::Error::other("uv is not in PATH\nhint: install uv on this host, or ignore uv.lock"));
        }
        if let Some(setting) = self.dependencies.uv_only_setting()? {
            return Err(io::Error::other(format!(
                "uv is not in PATH, and pip ignores {setting}, so a package could come from the wrong index\n\
                 hint: install uv on this host"
            )));
        }
        let created = self.run("python -m venv", Command::new(python).args(["-I", "-m", "venv"]).arg(self.environment));
        created.map_err(|error| io::Error::other(format!("{error}\nhint: install uv on this host")))?;
        let package = package(cache)?;
        self.set("PYTHONPATH", package.path());
        self.follow_plan(Tool::Pip)
    }

    /// Writes a temporary requirements file. It is in the project's directory, because the paths of nested files are relative to it.
    fn requirements(&self, lines: &[String]) -> io::Result<NamedTempFile> {
        let mut file = tempfile::Builder::new()
            .prefix(".requirements-")
            .suffix(".txt")
            .tempfile_in(&self.dependencies.project.directory)?;
        writeln!(file, "{}", lines.join("\n"))?;
        Ok(file)
    }

    fn set(&mut self, name: &str, path: &Path) {
        self.variables.insert(name.to_owned(), path.to_string_lossy().into_owned());
    }

    fn run(&mut self, name: &str, command: &mut Command) -> io::Result<()> {
        let (reader, writer) = io::pipe()?;
        let mut inherited = self.variables.clone();
        inherited.retain(|name, _| command.get_envs().all(|(own, _)| own != name.as_str()));
        command.current_dir(&self.dependencies.project.directory).envs(inherited).env("NO_COLOR", "1").process_group(0);
        let started = command.stdin(self.lock.try_clone()?).stdout(writer.try_clone()?).stderr(writer).spawn();
        // Drop the command's copies of the pipe's write end; otherwise the reader would never see EOF.
        *command = Command::new("");
        let mut child = started.map_err(|error| io::Error::other(format!("cannot run {name}: {error}")))?;
        let (sender, lines) = mpsc::sync_channel(TAIL_LINES);
        std::thread::spawn(move || {
            BufReader::new(reader).split(b'\n').map_while(Result::ok).try_for_each(|it| sender.send(it))
        });
        let (deadline, mut tail) = (Instant::now() + INSTALL_TIMEOUT, Vec::new());
        for line in std::iter::from_fn(|| lines.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            (self.progress)(&line);
            tail.push(line);
            tail.drain(..tail.len().saturating_sub(TAIL_LINES));
        }
        if Instant::now() >= deadline {
            killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL)?;
            tail.push(format!("it did not finish within {}", humantime::format_duration(INSTALL_TIMEOUT)));
        }
        if child.wait()?.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("{name} failed:\n{}", tail.join("\n"))))
    }
}
