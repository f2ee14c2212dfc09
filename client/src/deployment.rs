//! The deployment file: which protocol, and for each role how it is run.
//!
//! Every key is listed in `docs/reference/deployment.md`; a test compares the two.

use std::collections::BTreeMap;
use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rekindle_files::Links;
use rekindle_proto::convert::request::{BACKOFF, LOST_AFTER_MS};
use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_statemachine::agents::check_label;
use rekindle_statemachine::ids::AgentId;
use rekindle_statemachine::limits::LINE_BYTES;
use rekindle_statemachine::spec::{
    Backoff, Placement, ProcessLimits, ProcessSpec, RestartBudget, RoleSpec, Rules, Secret, SessionSpec, Sizes,
    Strategy, Wanted,
};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::external_role;

/// Most of a deployment file's size.
const FILE_BYTES: u64 = 1 << 20;

/// A worker has to be able to say the smallest things.
const SHORTEST_LINE: u64 = 1 << 10;

/// The file as it is written.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DeploymentFile {
    /// Path of the protocol, relative to the file.
    pub protocol: PathBuf,
    /// Which global protocol of the module.
    #[serde(default)]
    pub name: Option<String>,
    /// Folders in which imported modules are looked up, relative to the file.
    #[serde(default)]
    pub include: Vec<PathBuf>,
    #[serde(default)]
    pub retention: Retention,
    /// Who is restarted when a role fails.
    #[serde(default)]
    pub recovery: StrategyName,
    #[serde(default = "default_max_restarts")]
    pub max_restarts: u32,
    #[serde(default = "default_window", with = "duration_text")]
    pub(crate) window: Duration,
    /// Answer the next failures by sending ever more roles back, before the session pauses.
    #[serde(default)]
    pub(crate) widen: bool,
    #[serde(default)]
    pub backoff: BackoffTable,
    #[serde(default = "default_lost_after", with = "duration_text")]
    pub(crate) lost_after: Duration,
    /// Roles save their state at borders whose number is a multiple of this.
    #[serde(default = "default_checkpoint_every")]
    pub checkpoint_every: NonZeroU64,
    /// Most saved states that a failure may take from a role.
    #[serde(default)]
    pub(crate) max_rollback: Option<NonZeroU32>,
    /// The label over whose values its roles are spread; over hosts without it.
    #[serde(default)]
    pub spread: Option<String>,
    /// Most bytes of a worker's line, and so of a message.
    #[serde(default = "default_max_line", with = "bytes_text")]
    pub(crate) max_line: u64,
    /// Most bytes of a checkpoint in a blob store.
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
    #[serde(default)]
    pub recovery: Mode,
    #[serde(default)]
    pub fresh_at_borders: bool,
    #[serde(default)]
    pub agent: Option<String>,
    /// What its host has.
    #[serde(default)]
    pub place: Option<PlaceTable>,
    #[serde(default, with = "optional_duration_text")]
    pub(crate) stall_timeout: Option<Duration>,
    /// Whether a line for the log shows that the worker is alive.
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
    #[serde(default, with = "size_text")]
    pub memory: Option<u64>,
    #[serde(default)]
    pub(crate) open_files: Option<u64>,
    /// Most time on processors.
    #[serde(default)]
    pub(crate) cpu: Option<Processors>,
    /// Most processes and threads at a time.
    #[serde(default)]
    pub processes: Option<NonZeroU64>,
    /// Files whose content is the version of the worker.
    #[serde(default)]
    pub version: Vec<String>,
}

/// Processors, in thousandths; written as a number such as `0.5`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Processors(u64);

impl TryFrom<f64> for Processors {
    type Error = String;

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is in range")]
    fn try_from(processors: f64) -> Result<Self, String> {
        if !(0.01..=100_000.0).contains(&processors) {
            return Err(format!(
                "{processors} is no share of processors: `0.5` is half of one, `2` are two; at least 0.01"
            ));
        }
        Ok(Processors((processors * 1_000.0).round() as u64))
    }
}

impl From<Processors> for f64 {
    #[allow(clippy::cast_precision_loss, reason = "it is small")]
    fn from(Processors(thousandths): Processors) -> Self {
        thousandths as f64 / 1_000.0
    }
}

/// What the host of a role has.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlaceTable {
    /// This label. The role waits for such a host.
    Label(String),
    /// This label if there is one with room. The role runs elsewhere meanwhile.
    Prefer(String),
}

impl From<&PlaceTable> for Wanted {
    fn from(place: &PlaceTable) -> Self {
        match place {
            PlaceTable::Label(label) => Wanted { label: label.clone(), required: true },
            PlaceTable::Prefer(label) => Wanted { label: label.clone(), required: false },
        }
    }
}

/// Pauses before the restarts of a role that gets no further.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BackoffTable {
    #[serde(default = "default_first", with = "duration_text")]
    pub first: Duration,
    #[serde(default = "default_most", with = "duration_text")]
    pub most: Duration,
}

impl Default for BackoffTable {
    fn default() -> Self {
        BackoffTable { first: default_first(), most: default_most() }
    }
}

/// Who is restarted when a role fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StrategyName {
    /// Those that the recovery line sends back.
    #[default]
    Protocol,
    /// That role alone.
    OneForOne,
    /// That role and those that the protocol declares after it.
    RestForOne,
    /// Everybody.
    AllForOne,
}

impl From<StrategyName> for Strategy {
    fn from(name: StrategyName) -> Self {
        match name {
            StrategyName::Protocol => Strategy::Protocol,
            StrategyName::OneForOne => Strategy::OneForOne,
            StrategyName::RestForOne => Strategy::RestForOne,
            StrategyName::AllForOne => Strategy::AllForOne,
        }
    }
}

/// What the exit status of a worker means that has done its last event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum ExitStatus {
    /// It is done, however it ends.
    #[default]
    #[serde(rename = "any")]
    Any,
    /// Another one than 0 is a failure.
    #[serde(rename = "must be 0")]
    MustBe0,
}

/// Where a host finds the value of a variable.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
pub enum SecretTable {
    /// In this file.
    File(String),
    /// In this variable of the local supervisor.
    Env(String),
}

fn yes() -> bool {
    true
}

fn default_grace() -> Duration {
    Duration::from_secs(1)
}

fn default_first() -> Duration {
    Duration::from_millis(BACKOFF.first_ms)
}

fn default_most() -> Duration {
    Duration::from_millis(BACKOFF.most_ms)
}

fn default_lost_after() -> Duration {
    Duration::from_millis(LOST_AFTER_MS)
}

fn default_max_restarts() -> u32 {
    20
}

fn default_checkpoint_every() -> NonZeroU64 {
    NonZeroU64::MIN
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

/// `"90s"`, `"2m"`, `"1h 30m"`.
mod duration_text {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*value))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(deserializer)?;
        let duration = humantime::parse_duration(&text)
            .map_err(|error| de::Error::custom(format!("`{text}` is not a duration such as \"30s\": {error}")))?;
        if duration.as_millis() == 0 {
            return Err(de::Error::custom("a duration must be at least 1ms"));
        }
        Ok(duration)
    }
}

/// The same, and `"0s"`.
mod span_text {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        super::duration_text::serialize(value, serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(deserializer)?;
        humantime::parse_duration(&text)
            .map_err(|error| de::Error::custom(format!("`{text}` is not a duration such as \"5s\" or \"0s\": {error}")))
    }
}

/// `"512MiB"`.
mod size_text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    /// Of the memory of a worker.
    const LEAST: u64 = 1 << 20;

    #[allow(clippy::ref_option, reason = "serde calls it so")]
    pub(super) fn serialize<S: Serializer>(value: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(bytes) => serializer.serialize_u64(*bytes),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = crate::parse::size(&text).map_err(de::Error::custom)?;
        if bytes < LEAST {
            return Err(de::Error::custom(format!("{bytes} bytes, and no program runs with so few: say `\"512MiB\"`")));
        }
        Ok(Some(bytes))
    }
}

/// The same where there is always one.
mod bytes_text {
    use serde::{Deserialize, Deserializer, Serializer, de};

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
    pub(super) fn serialize<S: Serializer>(bytes: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&crate::parse::size_text(*bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        crate::parse::size(&text).map_err(de::Error::custom)
    }
}

mod optional_duration_text {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    #[allow(clippy::ref_option, reason = "serde calls it so")]
    pub(super) fn serialize<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => super::duration_text::serialize(value, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        super::duration_text::deserialize(deserializer).map(Some)
    }
}

/// Whether a key stands at the top of a file. An unknown one there is answered with all that there are.
fn is_key_of_the_file(key: &str) -> bool {
    let unknown = toml::from_str::<DeploymentFile>("unknown-key = 1").err();
    unknown.is_some_and(|error| error.message().contains(&format!("`{key}`")))
}

impl DeploymentFile {
    /// Reads and parses a deployment file.
    pub fn read(path: &Path) -> Result<Self> {
        if path.extension().is_some_and(|extension| extension == "scr") {
            bail!(
                "{} is a protocol, and this takes the deployment file that names it and the programs of its roles\n\
                 hint: `rekindle protocol check` reads protocols",
                path.display()
            );
        }
        let text = rekindle_files::read_text(path, FILE_BYTES, Links::Followed)
            .with_context(|| format!("cannot read the deployment file {}", path.display()))?;
        Self::parse(&text).with_context(|| format!("{} is not a valid deployment file", path.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        toml::from_str(text).map_err(|error: toml::de::Error| {
            let key = error.message().strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
            match key.filter(|key| is_key_of_the_file(key)) {
                Some(key) => {
                    anyhow!("{error}hint: `{key}` is a key of the whole file: it stands above the first `[…]`")
                }
                None => error.into(),
            }
        })
    }

    /// The spec of a session of `image`: roles in the order of the protocol, all of them and no others.
    pub fn spec(&self, image: &Image, folder: &Path) -> Result<SessionSpec> {
        self.check_roles(image)?;
        let roles = image.roles.iter().filter_map(|name| self.roles.get(name)).map(|role| self.role_spec(role));
        Ok(SessionSpec {
            retention: self.retention,
            roles: roles.collect(),
            budget: RestartBudget {
                max_restarts: self.max_restarts,
                window_ms: milliseconds(self.window),
                widen: self.widen,
                backoff: Some(Backoff {
                    first_ms: milliseconds(self.backoff.first),
                    most_ms: milliseconds(self.backoff.most),
                }),
            },
            folder: folder.to_str().context("the path of the deployment file is not UTF-8")?.to_owned(),
            checkpoint_every: self.checkpoint_every.get(),
            lost_after_ms: milliseconds(self.lost_after),
            sizes: self.sizes()?,
            rules: Rules::Current,
            strategy: self.recovery.into(),
            placement: self.placement(image)?,
            max_rollback: self.max_rollback,
        })
    }

    fn placement(&self, image: &Image) -> Result<Placement> {
        let mut labels = BTreeMap::new();
        for (id, name) in image.role_ids().zip(&image.roles) {
            let Some((role, place)) = self.roles.get(name).and_then(|role| Some((role, role.place.as_ref()?))) else {
                continue;
            };
            if role.agent.is_some() {
                bail!(
                    "[roles.{name}]: `agent` names the only host of the role, and `place` says how to choose one: keep one of them"
                );
            }
            let wanted = Wanted::from(place);
            check_label(&wanted.label).with_context(|| format!("[roles.{name}]: `place` does not say a label"))?;
            labels.insert(id, wanted);
        }
        Ok(Placement { spread: self.spread.clone().filter(|name| name != "host"), labels })
    }

    fn sizes(&self) -> Result<Sizes> {
        if !(SHORTEST_LINE..=LINE_BYTES as u64).contains(&self.max_line) {
            bail!("`max_line` is at least 1KiB and at most 64MiB\nhint: larger states can be saved as files");
        }
        Ok(Sizes { line_bytes: self.max_line, checkpoint_bytes: self.max_checkpoint })
    }

    /// The mode of each role, and whether it is fresh at borders, in the order of the protocol.
    pub fn policy(&self, image: &Image) -> Result<Vec<(Mode, bool)>> {
        self.check_roles(image)?;
        let roles = image.roles.iter().filter_map(|name| self.roles.get(name));
        let policy = |role: &RoleTable| {
            if external_role::is_meant(&role.command.0) {
                external_role::POLICY
            } else {
                (role.recovery, role.fresh_at_borders)
            }
        };
        Ok(roles.map(policy).collect())
    }

    fn check_roles(&self, image: &Image) -> Result<()> {
        let unknown: Vec<_> = self.roles.keys().filter(|name| image.role(name).is_none()).collect();
        if let Some(name) = unknown.first() {
            bail!(
                "[roles.{name}]: protocol `{}` has no role `{name}`\nhint: its roles are {}",
                image.name,
                image.roles.join(", ")
            );
        }
        if let Some(name) = image.roles.iter().find(|name| !self.roles.contains_key(*name)) {
            bail!(
                "role `{name}` of protocol `{}` has no worker\nhint: add [roles.{name}] with a `command`",
                image.name
            );
        }
        Ok(())
    }

    fn role_spec(&self, role: &RoleTable) -> RoleSpec {
        let mut environment = self.env.clone();
        environment.extend(role.env.clone());
        RoleSpec {
            mode: role.recovery,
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
                    cpu_thousandths: role.cpu.map(|Processors(thousandths)| thousandths),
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
