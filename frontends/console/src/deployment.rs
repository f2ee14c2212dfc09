//! Defines and parses the deployment file, which names a protocol and the program that plays each of its roles.
//!
//! Every key is listed in `docs/reference/deployment.md`; a test compares the two.

pub mod as_app;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_files::{has_extension, parse_path};
use rekindle_model::limits::CHECKPOINT_FILE_BYTES;
use rekindle_protocol::image::Image;
use rekindle_protocol::network::{declared_name, folded};
use rekindle_protocol::program::{DeclaredFamily, DeclaredSize, Program};
use rekindle_protocol::recovery::policy::{Mode, Retention};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::de::DeTable;

pub use self::values::CheckpointEvery;
use self::values::{bytes_text, optional_duration_text, span_text};
use crate::protocols;

const MAX_FILE_BYTES: u64 = 1 << 20;

const DEFAULT_LINE_BYTES: u64 = 4 << 20;

/// Selects or declines the defaults of an SDK's app.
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
    /// The app's name, if not the file's.
    pub(crate) app: Option<String>,
    pub(crate) engine: Option<Engine>,
    /// The global protocol to use from the module.
    pub name: Option<String>,
    /// Directories in which imported modules are looked up, relative to the file.
    #[serde(default)]
    pub include: Vec<PathBuf>,
    #[serde(default)]
    pub retention: Retention,
    /// Which roles are restarted when one fails.
    #[serde(default, alias = "recovery")]
    strategy: Strategy,
    max_restarts: Option<u32>,
    /// Whether repeated failures roll back progressively more roles before the session pauses.
    #[serde(default)]
    widen: bool,
    #[serde(default)]
    pub checkpoint_every: CheckpointEvery,
    /// The label across whose values the roles are spread.
    pub spread: Option<String>,
    /// The maximum size of a worker's line, and thus of a message.
    #[serde(default = "default_max_line", with = "bytes_text")]
    pub(crate) max_line: u64,
    /// The maximum size of a checkpoint file.
    #[serde(default = "default_max_checkpoint", with = "bytes_text")]
    pub(crate) max_checkpoint: u64,
    /// Environment of every worker.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    pub roles: BTreeMap<String, RoleTable>,
    /// The keys that the file sets.
    #[serde(skip)]
    written: toml::Table,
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
}

impl RoleTable {
    /// Whether a person or a client plays the role.
    fn is_external(&self) -> bool {
        matches!(&self.command.0[..], [program, word] if program == "rekindle" && (word == "external" || word == "outside"))
    }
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
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Strategy {
    #[default]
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

fn default_max_line() -> u64 {
    DEFAULT_LINE_BYTES
}

fn default_max_checkpoint() -> u64 {
    CHECKPOINT_FILE_BYTES as u64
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
        let file = Self::parse(&text).and_then(|file| file.expanded(path.parent().unwrap_or(Path::new(""))));
        file.with_context(|| format!("{} is not a valid deployment file", path.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        if text.trim().is_empty() {
            bail!(
                "it is empty\nhint: it needs `protocol = \"FILE.scr\"`, and a [roles.NAME] with a `command` for each role"
            );
        }
        let parsed = DeTable::parse(text).and_then(|mut table| {
            values::quote_scalars(table.get_mut(), text);
            let file = Self::deserialize(toml::de::Deserializer::from(table.clone()))?;
            Ok(DeploymentFile { written: toml::Table::deserialize(toml::de::Deserializer::from(table))?, ..file })
        });
        parsed.map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let message = rekindle_files::syntax_error(text, offset, &values::reworded(error.message()));
            let unknown = |prefix| error.message().strip_prefix(prefix)?.split('`').next();
            match unknown("unknown field `").or_else(|| unknown("unknown variant `").filter(|it| *it == "prefer")) {
                Some(key @ ("window" | "backoff" | "lost_after" | "max_rollback" | "standby" | "version")) => {
                    anyhow!("{message}\nhint: remove `{key}`, which has had no effect since release 0.9.0")
                }
                Some("prefer") => anyhow!("{message}\nhint: remove `place`, or require the label with `place.label`"),
                Some(key @ ("replicas" | "restart_every" | "restart_above" | "relies_on")) => anyhow!(
                    "{message}\nhint: only the SDKs support `{key}`: write `@app.role({key}=…)`, see docs/guides/roles/replication.md"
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
            for (key, text) in program.chain(secrets) {
                *text = expand(&format!("roles.{name}.{key}"), Path::new(text))?.to_string_lossy().into_owned();
            }
        }
        Ok(self)
    }

    /// Reads the protocol that the file names. `sizes` override the `count` of families.
    pub fn program(&self, directory: &Path, sizes: &BTreeMap<String, u16>) -> Result<Program> {
        let include: Vec<_> = self.include.iter().map(|path| directory.join(path)).collect();
        let program = protocols::read(&directory.join(&self.protocol), &include)?.map_err(protocols::invalid)?;
        let sizes = self.family_sizes(&program.families(self.name.as_deref()), sizes);
        Ok(program.with_sizes(sizes))
    }

    /// The `count` of each family, unless `overrides` has a size for it or for a family that shares its size parameter.
    fn family_sizes(&self, families: &[DeclaredFamily], overrides: &BTreeMap<String, u16>) -> BTreeMap<String, u16> {
        let parameter = |name: &str| match families.iter().find(|family| family.name == name) {
            Some(DeclaredFamily { size: DeclaredSize::Parameter(parameter), .. }) => parameter.clone(),
            _ => name.to_owned(),
        };
        let kept = self.roles.iter().filter(|(name, _)| overrides.keys().all(|key| parameter(key) != parameter(name)));
        kept.filter_map(|(name, role)| Some((name.clone(), role.count?))).chain(overrides.clone()).collect()
    }

    /// The mode of each role, and whether it is fresh at borders, in the order of the protocol.
    pub fn policy(&self, image: &Image) -> Result<Vec<(Mode, bool)>> {
        self.check_roles(&image.name, &image.roles)?;
        let roles = image.roles.iter().filter_map(|name| self.roles.get_key_value(declared_name(name)));
        let policy = |(name, role): (&String, &RoleTable)| {
            if role.is_external() {
                (Mode::Replay, true)
            } else {
                (self.mode(name, role, self.has_app_defaults(false)), role.fresh_at_borders)
            }
        };
        Ok(roles.map(policy).collect())
    }

    /// Whether its roles recover as an SDK's do, and so neither count borders nor resume in any state.
    pub fn recovers_like_an_sdk(&self) -> bool {
        let counts_borders = matches!(self.checkpoint_every, CheckpointEvery::Borders(count) if count.get() > 1);
        self.has_app_defaults(false) && !counts_borders && self.roles.values().all(|role| role.mode != Mode::Stateless)
    }

    /// Whether the file has the defaults of an SDK's app: its roles replay, and checkpoint when the agent asks. `lacks_machines` is set
    /// if its protocol has no plain state machines.
    fn has_app_defaults(&self, lacks_machines: bool) -> bool {
        let is_timed = matches!(self.checkpoint_every, CheckpointEvery::Interval(_));
        self.engine.map_or(lacks_machines || is_timed || self.app.is_some(), |engine| engine == Engine::App)
    }

    fn mode(&self, name: &str, role: &RoleTable, has_app_defaults: bool) -> Mode {
        match role.mode {
            Mode::Restart if !has_app_defaults => Mode::Restart,
            // With an app's defaults, a role that saves checkpoints resumes at them in any mode.
            Mode::Restart if self.sets(name, "mode") || self.sets(name, "recovery") => Mode::Checkpoint,
            Mode::Restart => Mode::Replay,
            mode => mode,
        }
    }

    /// Whether a role's table has a key.
    fn sets(&self, role: &str, key: &str) -> bool {
        self.written.get("roles").and_then(|roles| roles.get(role)?.get(key)).is_some()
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
}

#[cfg(test)]
mod tests;
