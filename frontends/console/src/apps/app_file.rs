//! Loads an app file, compiles its protocol, and builds and sends the request that deploys it as a revision.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rekindle_files::format_size;
use rekindle_launch::json_lines::{COMMAND, Spec};
use rekindle_launch::python::{Dependencies, Variables};
use rekindle_launch::{WORKING_DIRECTORY_FILE, dotenv};
use rekindle_proto::v1;
use rekindle_protocol::Releases;
use rekindle_protocol::program::{Program, load};
use rekindle_rpc::Client;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bundle::{self, Entry};
use super::describe::{Description, Language, Manifest, describe};
use super::lint::Lint;
use super::target::Target;
use crate::deployment::as_app;
use crate::protocols::{self, InvalidProtocol};
use crate::terminal::output::shown;
use crate::terminal::stderr_log::say;

/// Whether a file is an app rather than a deployment file.
pub fn is_app_file(file: &Path) -> bool {
    Language::of(file).is_some()
}

/// Whether a file is a deployment file, whose roles are JSON-lines workers.
pub fn is_deployment_file(file: &Path) -> bool {
    !is_app_file(file)
}

/// An app whose protocol is valid.
pub struct AppFile {
    pub description: Description,
    /// The `.env` files that were loaded.
    env_files: Vec<PathBuf>,
    /// The protocol's sources, by their path from `directory`.
    sources: BTreeMap<String, String>,
}

impl AppFile {
    /// Loads the file in a process of its language, and compiles its protocol.
    pub async fn read(file: &Path) -> Result<Self> {
        AppFile::read_with(file, &[], Lint::Off).await
    }

    /// Like [`AppFile::read_with`], for workers on this host. The project's `.env` supplies variables that nothing else sets.
    pub async fn read_local(file: &Path, variables: &[(String, String)], lint: Lint) -> Result<Self> {
        let env_files = Target::resolve(file)?.env_files();
        let mut defaults = unset(dotenv::load(&env_files, |file, line| {
            // The line may hold a secret, so it is not quoted.
            let file = shown(&file.to_string_lossy());
            say(&format!("warning: {file}, line {line} is skipped: it is not NAME=VALUE, or a quote is not closed"));
        })?);
        let mut app = AppFile::load(file, unset(defaults.clone().into_iter().chain(variables.to_vec())), lint).await?;
        // The agent reads secrets from the files itself, so that the revision does not hold their values.
        let secrets = app.description.manifest.secrets();
        if !secrets.is_empty() {
            defaults.retain(|variable, _| {
                secrets.iter().all(|(name, source)| name != variable && source["env"] != **variable)
            });
            app.set("env_files", &env_files)?;
        }
        defaults.extend(app.get::<Variables>("environment").unwrap_or_default());
        app.set("environment", &defaults)?;
        app.add_environment(variables)?;
        // Each reading changes the modification time of a pipe, so `dev` must not watch one.
        Ok(AppFile { env_files: env_files.into_iter().filter(|file| file.is_file()).collect(), ..app })
    }

    /// Like [`AppFile::read`], with variables for the workers. They are also set while the app is loaded, unless this process's environment
    /// already defines them.
    pub async fn read_with(file: &Path, variables: &[(String, String)], lint: Lint) -> Result<Self> {
        let mut app = AppFile::load(file, unset(variables.to_vec()), lint).await?;
        app.add_environment(variables)?;
        Ok(app)
    }

    async fn load(file: &Path, mut variables: Variables, lint: Lint) -> Result<Self> {
        variables.extend(lint.request());
        let description = describe(file, &variables).await?;
        let mut app = AppFile { description, env_files: Vec::new(), sources: BTreeMap::new() };
        app.sources = app.read_protocols()?;
        Ok(app)
    }

    fn read_protocols(&self) -> Result<BTreeMap<String, String>> {
        let workflows: BTreeMap<String, Manifest> = self.get("workflows").unwrap_or_default();
        ensure!(!workflows.is_empty() || self.get::<String>("protocol").is_some(), "the manifest names no protocol");
        let mut sources = BTreeMap::new();
        for manifest in std::iter::once(&self.description.manifest).chain(workflows.values()) {
            sources.extend(read_protocol(&self.description.directory, manifest)?);
        }
        Ok(sources)
    }

    /// The module with the protocol of a workflow, if it has one. The empty name stands for the app's own protocol.
    pub fn program(&self, workflow: &str) -> Result<Option<Program>> {
        let workflows: BTreeMap<String, Manifest> = self.get("workflows").unwrap_or_default();
        load_protocol(&self.description.directory, workflows.get(workflow).unwrap_or(&self.description.manifest))
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.description.manifest.get(key)
    }

    /// The directory to which the manifest's paths are relative.
    pub fn directory(&self) -> &Path {
        &self.description.directory
    }

    /// The manifest's settings of each role.
    pub fn roles(&self) -> BTreeMap<String, serde_json::Value> {
        self.get("roles").unwrap_or_default()
    }

    /// The roles whose workers speak JSON lines, each with how its worker is started.
    pub fn json_lines_workers(&self) -> BTreeMap<String, Spec> {
        let spec = |role: &serde_json::Value| {
            let words: Vec<String> = serde_json::from_value(role.get("command")?.clone()).ok()?;
            let (argument, _) = words.split_last().filter(|(_, program)| **program == COMMAND)?;
            serde_json::from_str(argument).ok()
        };
        self.roles().into_iter().filter_map(|(name, role)| Some((name, spec(&role)?))).collect()
    }

    /// Gives the workers this temporary directory, unless the app sets one.
    pub fn use_temporary_directory(&mut self, directory: &Path) -> Result<()> {
        rekindle_files::ensure_private_dir(directory, &[], rekindle_files::Links::Refused)
            .with_context(|| format!("cannot create the directory {}", directory.display()))?;
        let path = directory.to_str().context("the path of the data directory is not UTF-8")?;
        let mut environment: Variables = self.get("environment").unwrap_or_default();
        environment.entry("TMPDIR".to_owned()).or_insert_with(|| path.to_owned());
        self.set("environment", &environment)
    }

    /// Lets a single agent without labels run every role.
    pub fn ignore_placement(&mut self) -> Result<()> {
        let mut roles = self.roles();
        for role in roles.values_mut().filter_map(serde_json::Value::as_object_mut) {
            role.remove("labels");
        }
        self.set("roles", &roles)?;
        self.set("spread", &())
    }

    /// Overrides a key of the manifest.
    pub fn set(&mut self, key: &str, value: &impl Serialize) -> Result<()> {
        self.description.manifest.set(key, value)
    }

    /// Adds environment variables for the workers. They override the app's own.
    pub fn add_environment(&mut self, variables: &[(String, String)]) -> Result<()> {
        let mut environment: BTreeMap<String, String> = self.get("environment").unwrap_or_default();
        environment.extend(variables.iter().cloned());
        self.set("environment", &environment)?;
        let Some(mut roles) = self.get::<BTreeMap<String, serde_json::Value>>("roles") else { return Ok(()) };
        for command in roles.values_mut().filter_map(|role| role.get_mut("command")) {
            let mut words: Vec<String> = serde_json::from_value(command.take())?;
            as_app::override_variables(&mut words, variables)?;
            *command = words.into();
        }
        self.set("roles", &roles)
    }

    /// The protocol's files, the executables and the `.env` files, which a bundle may lack.
    pub fn other_files(&self) -> Vec<PathBuf> {
        self.sources
            .keys()
            .map(|path| self.description.directory.join(path))
            .chain(self.description.executables.iter().chain(&self.env_files).cloned())
            .collect()
    }

    /// A revision whose workers run in the app's own directory.
    pub fn in_place(&self) -> Result<v1::DeployRequest> {
        let directory =
            self.description.working_directory.to_str().context("the path of the app's directory is not UTF-8")?;
        Ok(v1::DeployRequest { directory: directory.to_owned(), ..self.without_code(&self.description.manifest)? })
    }

    /// A revision with its own copy of the code, compressed to at most `limit` bytes.
    pub fn bundled(&self, limit: usize) -> Result<v1::DeployRequest> {
        let Description { directory, working_directory, project, entries, executables, .. } = &self.description;
        let root = &project.root;
        let mut files = if self.description.has_sources { bundle::files(root)? } else { Vec::new() };
        let (home, start) = (directory.strip_prefix(root)?, working_directory.strip_prefix(root)?);
        let secrets = self.description.manifest.secrets();
        for secret in secrets.iter().filter_map(|(_, source)| Path::new(source["file"].as_str()?).canonicalize().ok()) {
            files.retain(|file| !file.source.canonicalize().is_ok_and(|source| source == secret));
        }
        self.check_lock(&files)?;
        for entry in entries.iter().map(|entry| home.join(entry)) {
            ensure!(
                files.iter().any(|file| file.path == entry),
                "{} is excluded from its own code bundle\nhint: add the line `!{0}` to .rekindleignore",
                entry.display()
            );
        }
        // Packages go to the project root, so that every file of the project can import them.
        let place = |path: &PathBuf| if path.starts_with("node_modules") { path.clone() } else { home.join(path) };
        let mut added: BTreeMap<PathBuf, &Path> =
            self.description.files.iter().map(|(path, source)| (place(path), &**source)).collect();
        let marker = rekindle_files::temporary_file()?;
        if working_directory != root {
            std::fs::write(marker.path(), start.to_str().context("the path of the app's directory is not UTF-8")?)?;
            added.insert(WORKING_DIRECTORY_FILE.into(), marker.path());
        }
        files.retain(|file| !added.contains_key(&file.path) && !executables.contains(&file.source));
        for (path, source) in added {
            files.push(Entry::of(path, source)?);
        }
        let (count, mut manifest) = (files.len(), self.description.manifest.clone());
        for (number, executable) in executables.iter().enumerate() {
            let outside = Path::new(&format!(".rekindle/{number}")).join(executable.file_name().unwrap_or_default());
            let path = executable.strip_prefix(working_directory).map_or(outside, Path::to_owned);
            manifest.replace_program(executable, &format!("./{}", path.display()))?;
            files.push(Entry::of(start.join(path), executable)?);
        }
        let bundle = match bundle::pack(project, &files, limit) {
            Err(_) if count < files.len() => {
                let bundle = bundle::pack(project, &files[..count], limit)?;
                manifest = self.with_executables_in_place(&files[count..], limit)?;
                bundle
            }
            bundle => bundle?,
        };
        Ok(v1::DeployRequest { bundle: bundle.into(), ..self.without_code(&manifest)? })
    }

    /// Checks the lock file if it is in the bundle, because agents install exactly what it lists.
    fn check_lock(&self, files: &[Entry]) -> Result<()> {
        let dependencies = Dependencies::read(&self.description.project, &self.get("environment").unwrap_or_default())?;
        let uploaded = dependencies.filter(|it| files.iter().any(|file| file.path == it.path()));
        Ok(uploaded.map_or(Ok(()), |dependencies| dependencies.check_lock())?)
    }

    /// The manifest to use when the executables are too large to bundle, as debug builds are.
    fn with_executables_in_place(&self, executables: &[Entry], limit: usize) -> Result<Manifest> {
        for Entry { source, metadata, .. } in executables {
            say(&format!(
                "warning: {} ({}) does not fit into a bundle of {}, so agents run it from that path, or by name from \
                 their PATH\nhint: a stripped release build travels with the revision",
                shown(&source.to_string_lossy()),
                format_size(metadata.len()),
                format_size(limit as u64),
            ));
        }
        // A new build must produce a new revision, so that new worker processes start.
        let builds: Vec<_> = executables.iter().map(|it| (it.metadata.len(), it.metadata.modified().ok())).collect();
        let mut manifest = self.description.manifest.clone();
        manifest.set("build", &blake3::hash(format!("{builds:?}").as_bytes()).to_string())?;
        Ok(manifest)
    }

    fn without_code(&self, manifest: &Manifest) -> Result<v1::DeployRequest> {
        let sources = self.sources.clone().into_iter().collect();
        let mut manifest = manifest.clone();
        let schemas = manifest.take("schemas")?;
        Ok(v1::DeployRequest { manifest: serde_json::to_string(&manifest)?, sources, schemas, ..Default::default() })
    }
}

fn load_protocol(directory: &Path, manifest: &Manifest) -> Result<Option<Program>> {
    let Some(main) = manifest.get::<String>("protocol") else { return Ok(None) };
    let inline = manifest.get::<String>("protocol_text");
    let read = |path: &str| match &inline {
        Some(text) if path == main => Ok(text.clone()),
        _ => protocols::module(&directory.join(path).to_string_lossy()),
    };
    read(&main).with_context(|| format!("cannot read the protocol {main}"))?;
    let roles: BTreeMap<String, serde_json::Value> = manifest.get("roles").unwrap_or_default();
    let count = |(name, role): (&String, &serde_json::Value)| {
        Some((name.clone(), u16::try_from(role.get("count")?.as_u64()?).ok()?))
    };
    let counts: BTreeMap<_, _> = roles.iter().filter_map(count).collect();
    let (external, with_code) = roles.keys().cloned().partition(|name| roles[name]["external"] == true);
    let include: Vec<String> = manifest.get("module_paths").unwrap_or_default();
    let program = load(&main, &include, &mut |path| read(path).ok()).map_err(protocols::invalid)?;
    Ok(Some(program.with_sizes(counts).with_code_for(with_code).with_external(external)))
}

/// Compiles the protocol of an app or a workflow, if it has one, and returns the files that it was read from.
fn read_protocol(directory: &Path, manifest: &Manifest) -> Result<BTreeMap<String, String>> {
    let Some(program) = load_protocol(directory, manifest)? else { return Ok(BTreeMap::new()) };
    let inline = manifest.get::<String>("protocol_text").and(manifest.get::<String>("protocol"));
    compile(&program, manifest).map_err(|mut invalid| {
        // `--fix` edits the first source, which has to be a file.
        invalid.fix.take_if(|_| inline.is_some());
        if let Some(roles) = manifest.get::<BTreeMap<String, serde_json::Value>>("roles") {
            let (name, declared) = (manifest.get::<String>("global_protocol"), roles.into_keys().collect::<Vec<_>>());
            let report = std::mem::take(&mut invalid.report);
            invalid.report = protocols::time_limited(&program).suggest_external(name.as_deref(), &declared, report);
        }
        invalid.file = directory.join(&program.sources()[0].path);
        invalid
    })?;
    let files = program.sources().iter().filter(|source| inline.as_ref() != Some(&source.path));
    Ok(files.map(|source| (source.path.clone(), source.text.clone())).collect())
}

fn compile(program: &Program, manifest: &Manifest) -> Result<Releases, InvalidProtocol> {
    protocols::compile(program, manifest.get::<String>("global_protocol").as_deref())
}

/// The compiled protocols of a manifest, by workflow. The empty name stands for the app's own protocol.
pub fn networks(directory: &Path, manifest: &str) -> Result<BTreeMap<String, Releases>> {
    let own: Manifest = serde_json::from_str(manifest).context("the manifest is not a JSON object")?;
    let mut manifests: BTreeMap<String, Manifest> = own.get("workflows").unwrap_or_default();
    manifests.insert(String::new(), own);
    let mut networks = BTreeMap::new();
    for (name, manifest) in manifests {
        if let Some(program) = load_protocol(directory, &manifest)? {
            networks.insert(name, compile(&program, &manifest)?);
        }
    }
    Ok(networks)
}

/// Keeps only the variables that are not set in this process's environment.
fn unset(variables: impl IntoIterator<Item = (String, String)>) -> Variables {
    variables.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()).collect()
}

/// Deploys a revision, and prints the cluster's warnings.
pub async fn deploy(client: &Client, request: v1::DeployRequest) -> Result<v1::DeployReply> {
    let reply = client.deploy(request).await?;
    for warning in &reply.warnings {
        say(&format!("warning: {warning}"));
    }
    Ok(reply)
}
