//! A deployment file that runs as an app, whose roles are its JSON-lines workers.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use rekindle_launch::json_lines::{COMMAND, Spec, Stall};
use rekindle_protocol::code::Code;
use rekindle_protocol::image::Machine;
use rekindle_protocol::network::Network;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::apps::limits::NAME_BYTES;
use serde_json::{Value, json};

use super::{
    CheckpointEvery, DeploymentFile, Engine, MAX_FILE_BYTES, MilliCpus, PlaceTable, RoleTable, SecretTable,
    default_grace, milliseconds,
};
use crate::{external_role, job_directory, protocols};

/// The keys that have a meaning in an app.
const FILE_KEYS: [&str; 11] = [
    "app",
    "engine",
    "protocol",
    "name",
    "retention",
    "max_restarts",
    "checkpoint_every",
    "spread",
    "max_line",
    "env",
    "roles",
];
const ROLE_KEYS: [&str; 15] = [
    "command",
    "count",
    "mode",
    "recovery",
    "fresh_at_borders",
    "place",
    "env",
    "secrets",
    "memory",
    "cpu",
    "processes",
    "open_files",
    "stall_timeout",
    "alive_by_log",
    "grace",
];
/// The kernel's limit on one argument of a command.
const MAX_ARGUMENT_BYTES: usize = 128 << 10;

/// Whether a deployment file selects the app engine, or uses a feature that only apps have. `false` for an invalid file.
pub fn is_app(path: &Path, sizes: &BTreeMap<String, u16>) -> bool {
    let check = || {
        // Reading a pipe would consume it.
        let file = DeploymentFile::read(Some(path).filter(|path| path.is_file())?).ok()?;
        if let Some(engine) = file.engine {
            return Some(engine == Engine::App);
        }
        if file.app.is_some() || matches!(file.checkpoint_every, CheckpointEvery::Interval(_)) {
            return Some(true);
        }
        let directory = job_directory::of(path).ok()?;
        let refusal = file.program(&directory, sizes).ok()?.compile(file.name.as_deref()).err()?;
        let needs_app = refusal.located().iter().any(|finding| finding.code == Code::NotRunnable.as_str());
        Some(needs_app && file.network(&directory, sizes).is_ok())
    };
    check().unwrap_or(false)
}

/// The app's manifest. Its paths are relative to the file's directory.
pub fn manifest(path: &Path) -> Result<Value> {
    let (file, directory) = (DeploymentFile::read(path)?, job_directory::of(path)?);
    let written: toml::Table = rekindle_files::read_document(path, MAX_FILE_BYTES)?.parse()?;
    let manifest = check_keys(&written).and_then(|()| file.manifest(path, &directory));
    let mut manifest = manifest.with_context(|| format!("{} runs as an app", path.display()))?;
    // An app counts restarts without progress, so it has a default of its own.
    manifest["max_restarts"] = json!(written.contains_key("max_restarts").then_some(file.max_restarts));
    for name in nondeterministic_roles(path, &file)? {
        manifest["roles"][name]["deterministic"] = json!(false);
    }
    Ok(manifest)
}

/// The roles of the file at `path` that resume at checkpoints. An app's roles use replay unless the file sets another recovery mode.
pub fn nondeterministic_roles(path: &Path, file: &DeploymentFile) -> Result<Vec<String>> {
    let written: toml::Table = rekindle_files::read_document(path, MAX_FILE_BYTES)?.parse()?;
    let sets_mode = |name: &str| {
        let role = written.get("roles").and_then(|roles| roles.get(name));
        role.is_some_and(|role| role.get("mode").or(role.get("recovery")).is_some())
    };
    let roles = file.roles.iter().filter(|(name, role)| {
        sets_mode(name) && role.mode != Mode::Replay && !external_role::is_external(&role.command.0)
    });
    Ok(roles.map(|(name, _)| name.clone()).collect())
}

/// Removes variables from a role's command, so that its workers get the app's.
pub(crate) fn override_variables(command: &mut [String], variables: &[(String, String)]) -> Result<()> {
    if let Some((argument, program)) = command.split_last_mut()
        && *program == COMMAND
    {
        let mut spec: Spec = serde_json::from_str(argument)?;
        spec.environment.retain(|name, _| variables.iter().all(|(other, _)| other != name));
        *argument = serde_json::to_string(&spec)?;
    }
    Ok(())
}

fn check_keys(file: &toml::Table) -> Result<()> {
    let check = |table: &toml::Table, known: &[&str], place: &str| match table
        .keys()
        .find(|key| !known.contains(&key.as_str()))
    {
        Some(key) => {
            bail!("{place}`{key}` does not apply to an app\nhint: remove it; an app takes `{}`", known.join("`, `"))
        }
        None => Ok(()),
    };
    check(file, &FILE_KEYS, "")?;
    let roles = file.get("roles").and_then(toml::Value::as_table).into_iter().flatten();
    for (name, role) in roles.filter_map(|(name, role)| Some((name, role.as_table()?))) {
        check(role, &ROLE_KEYS, &format!("[roles.{name}]: "))?;
    }
    Ok(())
}

impl DeploymentFile {
    /// Compiles the protocol. A family without a size gets a small placeholder, because each session sets the real size at its start.
    fn network(&self, directory: &Path, overrides: &BTreeMap<String, u16>) -> Result<Network> {
        let (program, name) = (self.program(directory, overrides)?, self.name.as_deref());
        let sizes =
            program.typical_sizes(name).unwrap_or_else(|| self.family_sizes(&program.families(name), overrides));
        program.compile_network(name, &sizes).map_err(protocols::invalid)
    }

    fn manifest(&self, path: &Path, directory: &Path) -> Result<Value> {
        let network = self.network(directory, &BTreeMap::new())?;
        self.check_roles(&network.name, &network.roles.iter().map(|role| role.name.clone()).collect::<Vec<_>>())?;
        let interval_ms = match self.checkpoint_every {
            CheckpointEvery::Interval(interval) => Some(milliseconds(interval)),
            every if every == CheckpointEvery::default() => None,
            CheckpointEvery::Borders(_) => bail!("an app checkpoints by time\nhint: write checkpoint_every = \"10s\""),
        };
        let mut roles = BTreeMap::new();
        for (name, role) in &self.roles {
            let settings = self.role_manifest((name, role), &network, directory, interval_ms);
            roles.insert(name, settings.with_context(|| format!("[roles.{name}]"))?);
        }
        Ok(json!({
            "name": self.app.clone().unwrap_or_else(|| name_of(path)),
            "protocol": self.protocol,
            "global_protocol": self.name,
            "command": COMMAND,
            "environment": self.env,
            "durable_messages": self.retention == Retention::Durable,
            "on_orphan": "pause",
            "spread": self.spread,
            "roles": roles,
        }))
    }

    fn role_manifest(
        &self,
        (name, role): (&str, &RoleTable),
        network: &Network,
        directory: &Path,
        interval_ms: Option<u64>,
    ) -> Result<Value> {
        if external_role::is_external(&role.command.0) {
            return Ok(json!({"external": true, "count": role.count}));
        }
        role.command.check(directory)?;
        let labels = match &role.place {
            Some(PlaceTable::Prefer(_)) => {
                bail!("an app has no preferred labels\nhint: require it with `label`, or remove `place`")
            }
            Some(PlaceTable::Label(label)) => vec![label],
            None => Vec::new(),
        };
        let source = |secret: &SecretTable| match secret {
            SecretTable::File(file) => json!({"file": directory.join(file).to_string_lossy()}),
            SecretTable::Env(variable) => json!({"env": variable}),
        };
        let secrets: BTreeMap<_, _> = role.secrets.iter().map(|(name, secret)| (name, source(secret))).collect();
        if let Some(name) = role.env.keys().find(|name| secrets.contains_key(name)) {
            bail!(
                "`{name}` is in both `env` and `secrets`\nhint: remove it from `env`, which is stored in the cluster"
            );
        }
        let spec = Spec {
            command: role.command.0.clone(),
            environment: role.env.clone(),
            roles: network.declared().into_iter().map(str::to_owned).collect(),
            fresh_at_borders: role.fresh_at_borders,
            line_bytes: self.sizes()?.line_bytes,
            machine: (role.mode == Mode::Stateless).then(|| self.machine(name, network, directory)).transpose()?,
            stall: role
                .stall_timeout
                .map(|timeout| Stall { timeout_ms: milliseconds(timeout), alive_by_log: role.alive_by_log }),
            grace_ms: (role.grace != default_grace()).then(|| milliseconds(role.grace)),
            claims_by_key: true,
        };
        let argument = serde_json::to_string(&spec)?;
        ensure!(
            argument.len() < MAX_ARGUMENT_BYTES,
            "its command, its `env` and a stateless role's state machine exceed 128 KiB"
        );
        let mut settings = json!({
            "secrets": (!secrets.is_empty()).then_some(secrets),
            "memory_bytes": role.memory,
            "cpu_thousandths": role.cpu.map(|MilliCpus(thousandths)| thousandths),
            "max_processes": role.processes,
            "open_files": role.open_files,
            "command": [COMMAND[0], COMMAND[1], argument],
            "count": role.count,
            // With process hosting, the keeper kills any processes that a worker leaves behind, including daemons.
            "hosting": "process",
            "checkpoint_interval_ms": interval_ms,
            "labels": labels,
        });
        // Nodes of earlier releases reject keys that they do not know.
        if let Some(keys) = settings.as_object_mut() {
            keys.retain(|_, value| !value.is_null());
        }
        Ok(settings)
    }

    /// The role's state machine. A stateless worker receives the names of its states.
    fn machine(&self, role: &str, network: &Network, directory: &Path) -> Result<Machine> {
        let image = self.program(directory, &BTreeMap::new())?.compile(self.name.as_deref());
        let image = image.ok().filter(|_| network.families.is_empty());
        image.and_then(|image| image.machine(image.role(role)?).cloned()).context(
            "in an app, a stateless role needs a protocol without families and without branches that the runtime takes\n\
             hint: write mode = \"replay\"; checkpoints still apply",
        )
    }
}

/// The default app name: the file stem, with invalid characters replaced, truncated to the length limit.
fn name_of(path: &Path) -> String {
    let allowed = |it: char| if it.is_ascii_alphanumeric() || "-_.".contains(it) { it } else { '-' };
    path.file_stem().unwrap_or_default().to_string_lossy().chars().map(allowed).take(NAME_BYTES).collect()
}
