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
use rekindle_keeper::lookup::SearchPath;
use tempfile::{NamedTempFile, TempDir};

use super::dependencies::{Dependencies, Source};
use super::pip_config::PipConfig;
use super::{Interpreter, Variables, package, variable};
use crate::cache::Cache;

const INSTALL_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// Lines of an installer's output that are part of its error.
const TAIL_LINES: usize = 12;
/// The packages that `rekindle.Client` imports.
const CLIENT_REQUIREMENTS: [&str; 2] = ["grpcio>=1.56", "protobuf>=4.22"];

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
        let key = blake3::hash(format!("{:?}", (&self.base, self.version, dependencies.identity(code))).as_bytes());
        let name = (&*format!("environments-{app}"), &key.to_hex()[..32]);
        let is_intact = |environment: &Path| environment.join("bin/python").exists();
        let environment = cache.entry(name, is_intact, |environment, lock| {
            progress(&format!("installing the dependencies of {}", dependencies.file()));
            let mut installer = Installer { dependencies, environment, variables: variables.clone(), lock, progress };
            let outcome = match find_uv(&self.base, variables) {
                Some(uv) => installer.uv(&uv, self, cache),
                None => installer.pip(&self.base, cache),
            };
            // Installers do not fsync, and a cache entry that is marked complete must survive a power failure.
            outcome.and_then(|()| sync(environment))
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

fn sync(directory: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

struct Installer<'a> {
    dependencies: &'a Dependencies,
    environment: &'a Path,
    variables: Variables,
    lock: &'a File,
    progress: &'a mut dyn FnMut(&str),
}

impl Installer<'_> {
    fn uv(&mut self, uv: &Path, interpreter: &Interpreter, cache: &Cache) -> io::Result<()> {
        let (python, _configuration) = (&interpreter.base, self.adopt_pip_indexes(&interpreter.program)?);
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
        let mut never = NamedTempFile::new()?;
        writeln!(never, "rekindle; sys_platform == 'never'")?;
        command.args(["pip", "install", "--python"]).arg(python).arg("--overrides").arg(never.path());
        if self.dependencies.source == Source::Project {
            // Install from `pyproject.toml` itself, so that `tool.uv.sources` applies.
            return self.run("uv", command.args(["-r", "pyproject.toml"]).args(self.client_requirements()));
        }
        self.install_requirements("uv", &mut command)
    }

    /// Makes uv use the indexes that the pip of `python` would use, for as long as the returned directory exists.
    fn adopt_pip_indexes(&mut self, python: &Path) -> io::Result<Option<TempDir>> {
        let pip = PipConfig::read(python.ancestors().nth(2), &self.variables);
        if let Some(file) = pip.certificates().filter(|_| variable("SSL_CERT_FILE", &self.variables).is_none()) {
            self.set("SSL_CERT_FILE", Path::new(file));
        }
        let has_main_index =
            self.dependencies.lines.iter().any(|it| it.starts_with("--index-url") || it.starts_with("-i"));
        let Some(text) = pip.system_file_for_uv(has_main_index, &self.variables) else { return Ok(None) };
        let directory = tempfile::tempdir()?;
        fs::create_dir(directory.path().join("uv"))?;
        // The URLs may contain passwords.
        rekindle_files::create_new(&directory.path().join("uv/uv.toml"))?.write_all(text.as_bytes())?;
        self.set("XDG_CONFIG_DIRS", directory.path());
        Ok(Some(directory))
    }

    /// Completes and runs an `install` command of pip or uv.
    fn install_requirements(&mut self, name: &str, command: &mut Command) -> io::Result<()> {
        let (requirements, mut pins) = (self.requirements()?, NamedTempFile::new()?);
        command.arg("-r").arg(requirements.path());
        if self.dependencies.pins.is_empty() {
            return self.run(name, command);
        }
        writeln!(pins, "{}", self.dependencies.pins.join("\n"))?;
        self.run(name, command.arg("-c").arg(pins.path())).map_err(|error| {
            io::Error::other(format!("{error}\nhint: the versions in poetry.lock apply; `poetry lock` updates them"))
        })
    }

    fn pip(&mut self, python: &Path, cache: &Cache) -> io::Result<()> {
        if self.dependencies.source == Source::Lock {
            return Err(io::Error::other("uv is not in PATH\nhint: install uv on this host, or ignore uv.lock"));
        }
        let created = self.run("python -m venv", Command::new(python).args(["-I", "-m", "venv"]).arg(self.environment));
        created.map_err(|error| io::Error::other(format!("{error}\nhint: install uv on this host")))?;
        let package = package(cache)?;
        self.set("PYTHONPATH", package.path());
        let mut command = Command::new(self.environment.join("bin/pip"));
        command.args(["install", "--no-input", "--disable-pip-version-check", "--progress-bar=off"]);
        self.install_requirements("pip", &mut command)
    }

    /// The extra packages to install for `rekindle.Client`. A locked requirements file lists them already.
    fn client_requirements(&self) -> &'static [&'static str] {
        let Dependencies { names_rekindle, lines, .. } = self.dependencies;
        if *names_rekindle && !lines.iter().any(|line| line.starts_with("grpcio")) { &CLIENT_REQUIREMENTS } else { &[] }
    }

    /// Writes a temporary requirements file. It is in the project's directory, because the paths of nested files are relative to it.
    fn requirements(&self) -> io::Result<NamedTempFile> {
        let mut file = tempfile::Builder::new()
            .prefix(".requirements-")
            .suffix(".txt")
            .tempfile_in(&self.dependencies.project.directory)?;
        writeln!(file, "{}\n{}", self.dependencies.lines.join("\n"), self.client_requirements().join("\n"))?;
        Ok(file)
    }

    fn set(&mut self, name: &str, path: &Path) {
        self.variables.insert(name.to_owned(), path.to_string_lossy().into_owned());
    }

    fn run(&mut self, name: &str, command: &mut Command) -> io::Result<()> {
        let (reader, writer) = io::pipe()?;
        command
            .current_dir(&self.dependencies.project.directory)
            .envs(&self.variables)
            .env("NO_COLOR", "1")
            .process_group(0);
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
