//! The deployment file: names a protocol, and how each of its roles is run. Its engine is frozen, and gets only fixes.
//!
//! Every key is listed in `docs/reference/deployment.md`; a test compares the two.

pub mod as_app;
mod families;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_files::{has_extension, parse_path};
use rekindle_proto::convert::request::{DEFAULT_BACKOFF, DEFAULT_LOST_AFTER_MS};
use rekindle_protocol::image::Image;
use rekindle_protocol::network::{declared_name, folded};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::agents::check_label;
use rekindle_statemachine::ids::AgentId;
use rekindle_statemachine::limits::LINE_BYTES;
use rekindle_statemachine::spec::{
    Backoff, LabelConstraint, Placement, ProcessLimits, ProcessSpec, RestartBudget, RoleSpec, Rules, STANDBY, Secret,
    SessionSpec, Sizes, Strategy,
};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::de::DeTable;

pub use self::values::CheckpointEvery;
use self::values::{bytes_text, duration_text, optional_duration_text, span_text};
use crate::external_role;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// The lowest `max_line`, which still fits a worker's smallest messages.
const MIN_LINE_BYTES: u64 = 1 << 10;

/// Which engine runs a deployment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Engine {
    App,
    Deployment,
}

/// The file as it is written.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DeploymentFile {
    /// Path of the protocol, relative to the file.
    pub protocol: PathBuf,
    /// Runs it as an app of this name.
    pub(crate) app: Option<String>,
    /// If unset, the engine is inferred from the other keys and the protocol.
    pub(crate) engine: Option<Engine>,
    /// The global protocol to use from the module.
    pub name: Option<String>,
    /// Directories in which imported modules are looked up, relative to the file.
    #[serde(default)]
    pub include: Vec<PathBuf>,
    #[serde(default)]
    pub retention: Retention,
    /// Which roles are restarted when one fails.
    #[serde(default, alias = "recovery", with = "StrategyName")]
    pub strategy: Strategy,
    #[serde(default = "default_max_restarts")]
    pub max_restarts: u32,
    #[serde(default = "default_window", with = "duration_text")]
    pub(crate) window: Duration,
    /// Whether repeated failures roll back progressively more roles before the session pauses.
    #[serde(default)]
    pub(crate) widen: bool,
    #[serde(default)]
    pub backoff: BackoffTable,
    #[serde(default = "default_lost_after", with = "duration_text")]
    pub(crate) lost_after: Duration,
    #[serde(default)]
    pub checkpoint_every: CheckpointEvery,
    /// The most checkpoints that a failure may undo for a role.
    pub(crate) max_rollback: Option<NonZeroU32>,
    /// The label across whose values the roles are spread. If unset, they are spread across hosts.
    pub spread: Option<String>,
    /// The maximum size of a worker's line, and thus of a message.
    #[serde(default = "default_max_line", with = "bytes_text")]
    pub(crate) max_line: u64,
    /// The maximum size of a checkpoint in a blob store.
    #[serde(default = "default_max_checkpoint", with = "bytes_text")]
    pub(crate) max_checkpoint: u64,
    /// Environment of every worker.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    pub roles: BTreeMap<String, RoleTable>,
}

/// One `[roles.NAME]`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RoleTable {
    pub command: CommandLine,
    /// The size of a family.
    #[serde(default)]
    pub count: Option<u16>,
    #[serde(default, alias = "recovery")]
    pub mode: Mode,
    #[serde(default)]
    pub fresh_at_borders: bool,
    #[serde(default)]
    pub agent: Option<String>,
    /// The label that its host should have.
    #[serde(default)]
    pub place: Option<PlaceTable>,
    #[serde(default, with = "optional_duration_text")]
    pub(crate) stall_timeout: Option<Duration>,
    /// Whether a log line counts as a heartbeat.
    #[serde(default = "yes")]
    pub(crate) alive_by_log: bool,
    #[serde(default = "default_grace", with = "span_text")]
    pub(crate) grace: Duration,
    #[serde(default)]
    pub exit_status: ExitStatus,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) secrets: BTreeMap<String, SecretTable>,
    #[serde(default, deserialize_with = "values::memory")]
    pub memory: Option<u64>,
    #[serde(default)]
    pub(crate) open_files: Option<u64>,
    /// The CPU limit.
    #[serde(default)]
    pub(crate) cpu: Option<MilliCpus>,
    /// The maximum number of processes and threads.
    #[serde(default)]
    pub processes: Option<NonZeroU64>,
    /// Files whose content identifies the worker's version.
    #[serde(default)]
    pub version: Vec<String>,
    /// Processes that are started in advance, for the role's next incarnations.
    #[serde(default, deserialize_with = "values::standby")]
    pub(crate) standby: u16,
}

/// A CPU limit in thousandths of a CPU; written as a number such as `0.5`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct MilliCpus(u64);

impl TryFrom<f64> for MilliCpus {
    type Error = String;

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is in range")]
    fn try_from(cpus: f64) -> Result<Self, String> {
        if !(0.01..=100_000.0).contains(&cpus) {
            return Err(format!(
                "{cpus} is not a valid CPU limit: `0.5` is half a CPU, `2` is two; the minimum is 0.01"
            ));
        }
        Ok(MilliCpus((cpus * 1_000.0).round() as u64))
    }
}

impl From<MilliCpus> for f64 {
    #[allow(clippy::cast_precision_loss, reason = "it is small")]
    fn from(MilliCpus(thousandths): MilliCpus) -> Self {
        thousandths as f64 / 1_000.0
    }
}

/// A role's requirement on its host's labels.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlaceTable {
    /// The role waits for a host with this label.
    Label(String),
    /// The role prefers a host with this label and spare capacity, and runs elsewhere meanwhile.
    Prefer(String),
}

impl From<&PlaceTable> for LabelConstraint {
    fn from(place: &PlaceTable) -> Self {
        match place {
            PlaceTable::Label(label) => LabelConstraint { label: label.clone(), required: true },
            PlaceTable::Prefer(label) => LabelConstraint { label: label.clone(), required: false },
        }
    }
}

/// The restart delays for a role that makes no progress.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackoffTable {
    #[serde(with = "duration_text", alias = "first")]
    pub initial: Duration,
    #[serde(with = "duration_text", alias = "most")]
    pub max: Duration,
}

impl Default for BackoffTable {
    fn default() -> Self {
        BackoffTable {
            initial: Duration::from_millis(DEFAULT_BACKOFF.initial_ms),
            max: Duration::from_millis(DEFAULT_BACKOFF.max_ms),
        }
    }
}

/// The spelling of [`Strategy`] in the file.
#[derive(Deserialize, Serialize)]
#[serde(remote = "Strategy", rename_all = "kebab-case")]
enum StrategyName {
    Protocol,
    OneForOne,
    RestForOne,
    AllForOne,
}

/// How the exit status counts once a worker has performed its last event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum ExitStatus {
    /// The role is done, however the worker exits.
    #[default]
    #[serde(rename = "any")]
    Any,
    /// A non-zero status is a failure.
    #[serde(rename = "must be 0")]
    MustBe0,
}

/// Where a host finds the value of a variable.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
pub enum SecretTable {
    /// In this file.
    File(String),
    /// In this variable of the agent.
    Env(String),
}

fn yes() -> bool {
    true
}

fn default_grace() -> Duration {
    Duration::from_secs(1)
}

fn default_lost_after() -> Duration {
    Duration::from_millis(DEFAULT_LOST_AFTER_MS)
}

fn default_max_restarts() -> u32 {
    20
}

fn default_max_line() -> u64 {
    Sizes::default().line_bytes
}

fn default_max_checkpoint() -> u64 {
    Sizes::default().checkpoint_bytes
}

fn default_window() -> Duration {
    Duration::from_mins(5)
}

/// A program alone, or a program with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLine(pub Vec<String>);

impl CommandLine {
    /// Rejects a shell command line in the place of the program, unless a file in `directory` has that name.
    fn check(&self, directory: &Path) -> Result<()> {
        let Some((program, arguments)) = self.0.split_first() else { return Ok(()) };
        let Some((first, _)) = program.trim().split_once(char::is_whitespace) else { return Ok(()) };
        // A path with a space may exist only on the agents' hosts.
        let may_be_a_path = first.contains('/') && !first.contains('=') && !directory.join(first).is_file();
        if may_be_a_path || directory.join(program).exists() {
            return Ok(());
        }
        let needs_shell = first.contains('=') || program.contains(|character| "'\"|&;<>$*`~".contains(character));
        let words = if needs_shell { vec!["sh", "-c", program] } else { program.split_whitespace().collect() };
        let words: Vec<String> =
            words.into_iter().chain(arguments.iter().map(String::as_str)).map(|word| format!("{word:?}")).collect();
        bail!(
            "`command` is not run by a shell, so a program with arguments is a list\nhint: write command = [{}]",
            words.join(", ")
        )
    }
}

impl<'de> Deserialize<'de> for CommandLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CommandLineVisitor)
    }
}

struct CommandLineVisitor;

impl<'de> Visitor<'de> for CommandLineVisitor {
    type Value = CommandLine;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a program (a string), or a program and its arguments (a list of strings)")
    }

    fn visit_str<E: de::Error>(self, program: &str) -> Result<CommandLine, E> {
        if program.is_empty() {
            return Err(E::custom("the command is empty"));
        }
        Ok(CommandLine(vec![program.to_owned()]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut words: A) -> Result<CommandLine, A::Error> {
        let mut command = Vec::new();
        while let Some(word) = words.next_element::<String>()? {
            command.push(word);
        }
        if command.first().is_none_or(String::is_empty) {
            return Err(de::Error::custom("the command is empty"));
        }
        Ok(CommandLine(command))
    }
}

impl Serialize for CommandLine {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

/// Whether a key is valid at the top level of the file. Found through serde's error for an unknown key, which lists the
/// valid ones.
fn is_key_of_the_file(key: &str) -> bool {
    let unknown = toml::from_str::<DeploymentFile>("unknown-key = 1").err();
    unknown.is_some_and(|error| error.message().contains(&format!("`{key}`")))
}

impl DeploymentFile {
    /// Reads and parses a deployment file.
    pub fn read(path: &Path) -> Result<Self> {
        if has_extension(path, "scr") {
            bail!(
                "{} is a protocol, but this command takes the deployment file that names it and the programs of its \
                 roles\n\
                 hint: `rekindle protocol check` reads protocols",
                path.display()
            );
        }
        let text = rekindle_files::read_document(path, MAX_FILE_BYTES)
            .with_context(|| format!("cannot read the deployment file {}", path.display()))?;
        let file = Self::parse(&text)
            .and_then(Self::with_one_engine)
            .and_then(|file| file.expanded(path.parent().unwrap_or(Path::new(""))));
        file.with_context(|| format!("{} is not a valid deployment file", path.display()))
    }

    fn with_one_engine(self) -> Result<Self> {
        let asks_for_app = self.app.is_some() || matches!(self.checkpoint_every, CheckpointEvery::Interval(_));
        if asks_for_app && self.engine == Some(Engine::Deployment) {
            bail!("`app`, and a duration for `checkpoint_every`, need `engine = \"app\"`");
        }
        Ok(self)
    }

    fn parse(text: &str) -> Result<Self> {
        if text.trim().is_empty() {
            bail!(
                "it is empty\nhint: it needs `protocol = \"FILE.scr\"`, and a [roles.NAME] with a `command` for each role"
            );
        }
        let parsed = DeTable::parse(text).and_then(|mut table| {
            values::quote_scalars(table.get_mut(), text);
            Self::deserialize(toml::de::Deserializer::from(table))
        });
        parsed.map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let message = rekindle_files::syntax_error(text, offset, &values::reworded(error.message()));
            let key = error.message().strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
            match key {
                Some(key @ ("replicas" | "restart_every" | "restart_above" | "relies_on")) => anyhow!(
                    "{message}\nhint: only apps support `{key}`: write `@app.role({key}=…)`, see docs/guides/roles/replication.md"
                ),
                Some(key) if is_key_of_the_file(key) => {
                    anyhow!("{message}\nhint: `{key}` is a key of the whole file: put it above the first `[…]`")
                }
                _ => anyhow!(message),
            }
        })
    }

    /// Expands `~` in every path. Relative paths stay relative to `directory`, the directory of the deployment file.
    fn expanded(mut self, directory: &Path) -> Result<Self> {
        let expand = |key: &str, path: &Path| {
            let parsed = parse_path(directory, path).map_err(|error| anyhow!("`{key}`: {error}"))?;
            anyhow::Ok(if parsed == directory.join(path) { path.to_owned() } else { parsed })
        };
        self.protocol = expand("protocol", &self.protocol)?;
        for path in self.include.iter_mut().filter(|path| !path.as_os_str().is_empty()) {
            *path = expand("include", path)?;
        }
        for (name, role) in &mut self.roles {
            let program = role.command.0.iter_mut().take(1).map(|program| ("command", program));
            let secrets = role.secrets.values_mut().filter_map(|secret| match secret {
                SecretTable::File(file) => Some(("secrets", file)),
                SecretTable::Env(_) => None,
            });
            for (key, text) in program.chain(secrets).chain(role.version.iter_mut().map(|file| ("version", file))) {
                *text = expand(&format!("roles.{name}.{key}"), Path::new(text))?.to_string_lossy().into_owned();
            }
        }
        Ok(self)
    }

    /// The spec of a session of `image`: roles in the order of the protocol, all of them and no others.
    pub fn spec(&self, image: &Image, folder: &Path) -> Result<SessionSpec> {
        self.check_roles(&image.name, &image.roles)?;
        for (name, role) in &self.roles {
            role.command.check(folder).with_context(|| format!("[roles.{name}]"))?;
        }
        let sizes = families::size_variables(image);
        let roles = image.roles.iter().filter_map(|name| {
            let mut spec = self.role_spec(self.table(name)?);
            spec.environment.extend(sizes.clone().into_iter().chain(families::index_variable(name)));
            Some(spec)
        });
        Ok(SessionSpec {
            retention: self.retention,
            roles: roles.collect(),
            budget: RestartBudget {
                max_restarts: self.max_restarts,
                window_ms: milliseconds(self.window),
                widen: self.widen,
                backoff: Some(Backoff {
                    initial_ms: milliseconds(self.backoff.initial),
                    max_ms: milliseconds(self.backoff.max),
                }),
            },
            folder: folder.to_str().context("the path of the deployment file is not UTF-8")?.to_owned(),
            checkpoint_every: self.checkpoint_every.borders(),
            lost_after_ms: milliseconds(self.lost_after),
            sizes: self.sizes()?,
            rules: Rules::Current,
            strategy: self.strategy,
            placement: self.placement(image)?,
            max_rollback: self.max_rollback,
        })
    }

    fn placement(&self, image: &Image) -> Result<Placement> {
        let mut labels = BTreeMap::new();
        for (id, name) in image.role_ids().zip(&image.roles) {
            let Some((role, place)) = self.table(name).and_then(|role| Some((role, role.place.as_ref()?))) else {
                continue;
            };
            let name = declared_name(name);
            if role.agent.is_some() {
                bail!(
                    "[roles.{name}]: `agent` pins the role to one host, and `place` selects hosts by label: keep \
                     one of them"
                );
            }
            let wanted = LabelConstraint::from(place);
            check_label(&wanted.label).with_context(|| format!("[roles.{name}]: `place` is not a valid label"))?;
            labels.insert(id, wanted);
        }
        Ok(Placement { spread: self.spread.clone().filter(|name| name != "host"), labels })
    }

    fn sizes(&self) -> Result<Sizes> {
        if !(MIN_LINE_BYTES..=LINE_BYTES as u64).contains(&self.max_line) {
            bail!("`max_line` is at least 1KiB and at most 64MiB\nhint: larger states can be saved as files");
        }
        Ok(Sizes { line_bytes: self.max_line, checkpoint_bytes: self.max_checkpoint })
    }

    /// The mode of each role, and whether it is fresh at borders, in the order of the protocol.
    pub fn policy(&self, image: &Image) -> Result<Vec<(Mode, bool)>> {
        self.check_roles(&image.name, &image.roles)?;
        let roles = image.roles.iter().filter_map(|name| self.table(name));
        let policy = |role: &RoleTable| {
            if external_role::is_external(&role.command.0) {
                external_role::POLICY
            } else {
                (role.mode, role.fresh_at_borders)
            }
        };
        Ok(roles.map(policy).collect())
    }

    fn check_roles(&self, protocol: &str, roles: &[String]) -> Result<()> {
        let declared = || roles.iter().map(|role| declared_name(role));
        if let Some(name) = self.roles.keys().find(|name| declared().all(|role| role != *name)) {
            if roles.contains(name) {
                let family = declared_name(name);
                bail!("[roles.\"{name}\"]: members of a family share one table\nhint: write [roles.{family}]");
            }
            bail!("[roles.{name}]: protocol `{protocol}` has no role `{name}`\nhint: its roles are {}", folded(roles));
        }
        if let Some(name) = declared().find(|name| !self.roles.contains_key(*name)) {
            bail!("role `{name}` of protocol `{protocol}` has no worker\nhint: add [roles.{name}] with a `command`");
        }
        Ok(())
    }

    fn role_spec(&self, role: &RoleTable) -> RoleSpec {
        let mut environment = self.env.clone();
        environment.extend(role.env.clone());
        environment.extend((role.standby > 0).then(|| (STANDBY.to_owned(), role.standby.to_string())));
        RoleSpec {
            mode: role.mode,
            command: role.command.0.clone(),
            environment,
            agent: role.agent.clone().map(AgentId),
            stall_timeout_ms: role.stall_timeout.map(milliseconds),
            fresh_at_borders: role.fresh_at_borders,
            process: ProcessSpec {
                grace_ms: milliseconds(role.grace),
                must_exit_with_0: role.exit_status == ExitStatus::MustBe0,
                alive_by_log: role.alive_by_log,
                secrets: role.secrets.iter().map(|(name, secret)| (name.clone(), secret.into())).collect(),
                limits: ProcessLimits {
                    memory_bytes: role.memory,
                    open_files: role.open_files,
                    cpu_thousandths: role.cpu.map(|MilliCpus(thousandths)| thousandths),
                    processes: role.processes.map(NonZeroU64::get),
                },
                version: role.version.clone(),
            },
        }
    }
}

impl From<&SecretTable> for Secret {
    fn from(secret: &SecretTable) -> Self {
        match secret {
            SecretTable::File(file) => Secret::File(file.clone()),
            SecretTable::Env(variable) => Secret::Variable(variable.clone()),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
