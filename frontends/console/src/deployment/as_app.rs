//! Translates a deployment file into the manifest of an app, whose roles are its JSON-lines workers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rekindle_launch::json_lines::{COMMAND, Protocol, Spec, Stall};
use rekindle_model::cluster::agents::check_label;
use rekindle_model::limits::NAME_BYTES;
use rekindle_protocol::code::Code;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::load;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use serde_json::{Value, json};

use super::{
    CheckpointEvery, DeploymentFile, ExitStatus, MilliCpus, PlaceTable, RoleTable, SecretTable, Strategy, default_grace,
};
use crate::{job_directory, protocols};

/// The lowest `max_line` still fits a worker's smallest messages.
const LINE_BYTES: RangeInclusive<u64> = 1 << 10..=64 << 20;
/// The kernel's limit on one argument of a command.
const MAX_ARGUMENT_BYTES: usize = 128 << 10;

/// The app's manifest. Its paths are relative to the file's directory.
pub fn manifest(path: &Path) -> Result<Value> {
    let file = DeploymentFile::read(path)?;
    let translation = Translation::new(path, &file)?;
    translation.manifest(path).with_context(|| format!("in {}", path.display()))
}

/// The roles of the file at `path` that cannot replay, and resume at a checkpoint or at their start.
pub fn nondeterministic_roles(path: &Path, file: &DeploymentFile) -> Result<Vec<String>> {
    let translation = Translation::new(path, file)?;
    let roles =
        file.roles.iter().filter(|(name, role)| !role.is_external() && translation.mode(name, role) != Mode::Replay);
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

struct Translation<'a> {
    file: &'a DeploymentFile,
    directory: PathBuf,
    network: Network,
    /// The roles' plain state machines, which a protocol with a pool or a deadline does not have.
    image: Option<Image>,
    has_app_defaults: bool,
}

impl<'a> Translation<'a> {
    fn new(path: &Path, file: &'a DeploymentFile) -> Result<Self> {
        let (directory, name) = (job_directory::of(path)?, file.name.as_deref());
        let program = file.program(&directory, &BTreeMap::new())?;
        // A family without a size gets a small placeholder, because each session sets the real size at its start.
        let sizes = protocols::checked_sizes(&program, name);
        let network = program.compile_network(name, &sizes).map_err(protocols::invalid)?;
        let image = program.with_sizes(sizes).compile(name);
        let lacks_machines =
            image.as_ref().is_err_and(|report| report.located().iter().any(|it| it.code == Code::NotRunnable.as_str()));
        let has_app_defaults = file.has_app_defaults(lacks_machines);
        Ok(Translation { file, directory, network, image: image.ok(), has_app_defaults })
    }

    fn mode(&self, name: &str, role: &RoleTable) -> Mode {
        self.file.mode(name, role, self.has_app_defaults)
    }

    fn manifest(&self, path: &Path) -> Result<Value> {
        let (file, network) = (self.file, &self.network);
        file.check_roles(&network.name, &network.roles.iter().map(|role| role.name.clone()).collect::<Vec<_>>())?;
        let strategy = match file.strategy {
            Strategy::Protocol => None,
            Strategy::AllForOne => Some("all-for-one"),
            Strategy::OneForOne | Strategy::RestForOne => bail!(
                "the strategies `one-for-one` and `rest-for-one` restart a role without the peers that depend on it, so the \
                 session can deadlock\n\
                 hint: remove `strategy` to restart exactly the affected roles; mode = \"replay\" confines a crash to its role"
            ),
        };
        ensure!(
            LINE_BYTES.contains(&file.max_line),
            "`max_line` is at least 1KiB and at most 64MiB\nhint: larger states can be saved as files"
        );
        let protocol = self.protocol()?;
        let mut roles = BTreeMap::new();
        for (name, role) in &file.roles {
            roles.insert(name, self.role(name, role, &protocol).with_context(|| format!("[roles.{name}]"))?);
        }
        // Roles that need different hosts cannot share an agent.
        let has_placement = !self.has_app_defaults && roles.values().any(|role| role["labels"][0].is_string());
        let mut manifest = json!({
            "name": file.app.clone().unwrap_or_else(|| name_of(path)),
            "protocol": file.protocol,
            "global_protocol": file.name,
            "command": COMMAND,
            "environment": file.env,
            "durable_messages": file.retention == Retention::Durable,
            "on_orphan": "pause",
            "spread": file.spread.as_deref().or(has_placement.then_some("host")),
            "max_restarts": file.max_restarts,
            "roles": roles,
        });
        let optional = json!({
            "module_paths": Some(protocol.include).filter(|paths| !paths.is_empty()),
            "strategy": strategy,
            "widen": file.widen.then_some(true),
            // A worker keeps its process while it waits.
            "evict_after_ms": (!self.has_app_defaults).then_some(0),
        });
        for (key, value) in set_keys(optional) {
            manifest[key] = value;
        }
        Ok(manifest)
    }

    /// The protocol's modules, under the paths that the file gives them.
    fn protocol(&self) -> Result<Protocol> {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        let main = text(&self.file.protocol);
        let include: Vec<String> = self.file.include.iter().map(text).collect();
        let mut read = |path: &str| protocols::module(&text(&self.directory.join(path))).ok();
        let program = load(&main, &include, &mut read).map_err(protocols::invalid)?;
        let files = program.sources().iter().map(|source| (source.path.clone(), source.text.clone())).collect();
        Ok(Protocol { main, include, files, name: self.file.name.clone() })
    }

    fn role(&self, name: &str, role: &RoleTable, protocol: &Protocol) -> Result<Value> {
        if role.is_external() {
            return Ok(json!({"external": true, "count": role.count}));
        }
        role.command.check(&self.directory)?;
        let source = |secret: &SecretTable| match secret {
            SecretTable::File(file) => json!({"file": self.directory.join(file).to_string_lossy()}),
            SecretTable::Env(variable) => json!({"env": variable}),
        };
        let secrets: BTreeMap<_, _> = role.secrets.iter().map(|(name, secret)| (name, source(secret))).collect();
        if let Some(name) = role.env.keys().find(|name| secrets.contains_key(name)) {
            bail!(
                "`{name}` is in both `env` and `secrets`\nhint: remove it from `env`, which is stored in the cluster"
            );
        }
        let spec = self.spec(name, role, protocol)?;
        let argument = serde_json::to_string(&spec)?;
        ensure!(argument.len() < MAX_ARGUMENT_BYTES, "its command, its `env` and the protocol's text exceed 128 KiB");
        let replays = spec.mode() == Mode::Replay;
        // Such a role may compensate steps. It then reads their journal at its start, which no replay can repeat.
        let may_compensate = replays && role.exit_status == ExitStatus::MustBe0 && !role.fresh_at_borders;
        let interval_ms = match self.file.checkpoint_every {
            CheckpointEvery::Interval(interval) => Some(milliseconds(interval)),
            CheckpointEvery::Borders(_) => None,
        };
        Ok(Value::Object(set_keys(json!({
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
            "labels": Vec::from_iter(label(role)?),
            "deterministic": (!replays).then_some(false),
            "on_divergence": may_compensate.then_some("rollback"),
        }))))
    }

    fn spec(&self, name: &str, role: &RoleTable, protocol: &Protocol) -> Result<Spec> {
        let (file, mode) = (self.file, self.mode(name, role));
        ensure!(
            self.image.is_some() || mode != Mode::Stateless,
            "a stateless role needs a protocol without pools, quorums and branches that the runtime takes\n\
             hint: write mode = \"replay\"; checkpoints still apply"
        );
        let has_families = !self.network.families.is_empty();
        // The state machines of large families can be too costly to compute for a worker that does not need them.
        let image = self.image.as_ref().filter(|_| mode == Mode::Stateless || !self.has_app_defaults || !has_families);
        let machine = image.filter(|_| !has_families).and_then(|image| image.machine(image.role(name)?));
        let states = machine.filter(|machine| json!(machine).to_string().len() < json!(protocol).to_string().len());
        let counts_borders = !self.has_app_defaults || file.checkpoint_every != CheckpointEvery::default();
        let checkpoint_every = match file.checkpoint_every {
            CheckpointEvery::Borders(count) => counts_borders.then_some(count.get()),
            CheckpointEvery::Interval(_) => None,
        };
        let has_exit_rule = !self.has_app_defaults || file.sets(name, "exit_status");
        Ok(Spec {
            command: role.command.0.clone(),
            environment: role.env.clone(),
            roles: self.network.declared().into_iter().map(str::to_owned).collect(),
            fresh_at_borders: role.fresh_at_borders,
            line_bytes: file.max_line,
            machine: None,
            stall: role
                .stall_timeout
                .map(|timeout| Stall { timeout_ms: milliseconds(timeout), alive_by_log: role.alive_by_log }),
            grace_ms: (role.grace != default_grace()).then(|| milliseconds(role.grace)),
            claims_by_key: true,
            mode: Some(mode),
            states: states.cloned(),
            protocol: (image.is_some() && states.is_none()).then(|| protocol.clone()),
            checkpoint_every,
            file_bytes: Some(file.max_checkpoint),
            ignores_exit_status: has_exit_rule && role.exit_status == ExitStatus::Any,
            publishes_value: !self.has_app_defaults,
        })
    }
}

/// The label that a role requires of its agent. Every agent has the label `agent=NAME`.
fn label(role: &RoleTable) -> Result<Option<String>> {
    let label = match (&role.agent, &role.place) {
        (Some(_), Some(_)) => {
            bail!("`agent` pins the role to one host, and `place` selects hosts by label: keep one of them")
        }
        (Some(agent), None) => format!("agent={agent}"),
        (None, Some(PlaceTable::Label(label))) => label.clone(),
        (None, None) => return Ok(None),
    };
    check_label(&label).with_context(|| format!("`{label}` is not a valid label"))?;
    Ok(Some(label))
}

/// The keys of an object that are not null. Nodes of earlier releases reject keys that they do not know.
fn set_keys(object: Value) -> serde_json::Map<String, Value> {
    let Value::Object(mut keys) = object else { return serde_json::Map::new() };
    keys.retain(|_, value| !value.is_null());
    keys
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The default app name: the file stem, with invalid characters replaced, truncated to the length limit.
fn name_of(path: &Path) -> String {
    let allowed = |it: char| if it.is_ascii_alphanumeric() || "-_.".contains(it) { it } else { '-' };
    path.file_stem().unwrap_or_default().to_string_lossy().chars().map(allowed).take(NAME_BYTES).collect()
}
