//! Reads a deployment file and starts a session from it.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use rekindle_proto::convert::cause;
use rekindle_proto::convert::closed::WireEnum;
use rekindle_proto::convert::request::{self, DEFAULT_BACKOFF};
use rekindle_proto::status::{NAME_TAKEN, SESSION_EXISTS};
use rekindle_proto::v1;
use rekindle_protocol::image::{Image, Machine};
use rekindle_protocol::network::folded;
use rekindle_protocol::program::Program;
use rekindle_protocol::recovery::endless::{GcBlockReason, gc_blockers};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_rpc::{Client, ClientError};
use rekindle_statemachine::limits::history_of;
use rekindle_statemachine::spec::{Placement, RoleSpec, Secret, SessionSpec, Strategy};
use serde::Serialize;

use crate::deployment::DeploymentFile;
use crate::external_role;
use crate::job_directory;
use crate::protocols;
use crate::snapshot::Snapshot;
use crate::terminal::output::{Output, Tone};
use crate::terminal::stderr_log::say;

/// A deployment, read and checked.
pub struct Prepared {
    /// The protocol as it will run.
    pub image: Image,
    program: Program,
    include: Vec<PathBuf>,
    name: Option<String>,
    spec: SessionSpec,
    /// The snapshot to start from, if any.
    from: Option<Snapshot>,
    /// The agents' blob store, for the snapshot's large states.
    pub blobs: Option<String>,
}

/// Reads a deployment file and its protocol, and checks one against the other.
///
/// `environment` holds the command line's variables for every worker, which override the file's.
pub fn prepare(file: &Path, environment: &[(String, String)]) -> Result<Prepared> {
    prepare_sized(file, environment, &BTreeMap::new())
}

/// Like [`prepare`]; `sizes` override the `count` of families.
pub fn prepare_sized(file: &Path, environment: &[(String, String)], sizes: &BTreeMap<String, u16>) -> Result<Prepared> {
    let deployment = DeploymentFile::read(file)?;
    let folder = job_directory::of(file)?;
    let include: Vec<_> = deployment.include.iter().map(|path| folder.join(path)).collect();
    let (program, image) = deployment.protocol(&folder, sizes)?;
    let mut spec = deployment.spec(&image, &folder).with_context(|| format!("in {}", file.display()))?;
    for (id, role) in image.role_ids().zip(&mut spec.roles) {
        role.environment.extend(environment.iter().cloned());
        external_role::prepare(&image, id, role)?;
    }
    let prepared = Prepared { image, program, include, name: deployment.name, spec, from: None, blobs: None };
    prepared.check_rollback().with_context(|| format!("in {}", file.display()))?;
    Ok(prepared)
}

/// A random session id.
pub fn random_session() -> String {
    format!("s-{:08x}", rand::random::<u32>())
}

impl DeploymentFile {
    /// Reads the protocol that the file names. `sizes` override the `count` of families.
    pub fn program(&self, folder: &Path, sizes: &BTreeMap<String, u16>) -> Result<Program> {
        let main = folder.join(&self.protocol);
        let include: Vec<_> = self.include.iter().map(|path| folder.join(path)).collect();
        let program = protocols::read(&main, &include)?.map_err(protocols::invalid)?;
        let sizes = self.family_sizes(&program.families(self.name.as_deref()), sizes);
        Ok(program.with_sizes(sizes))
    }

    /// Reads and compiles the protocol that the file names.
    pub fn protocol(&self, folder: &Path, sizes: &BTreeMap<String, u16>) -> Result<(Program, Image)> {
        let program = self.program(folder, sizes)?;
        let image = program.compile(self.name.as_deref()).map_err(protocols::invalid)?;
        Ok((program, image))
    }
}

impl Prepared {
    /// The warnings to show before the deployment runs.
    pub fn warnings(&self) -> Vec<Warning> {
        if matches!(self.spec.strategy, Strategy::OneForOne | Strategy::RestForOne) {
            // Strategies that ignore the protocol have no stable line, so nothing is garbage-collected.
            let endless = self.image.machines.iter().any(Machine::has_loop);
            return endless.then(|| Warning::unbounded_history(&self.image)).into_iter().collect();
        }
        warnings(&self.image, &self.policy())
    }

    /// The mode of each role, and whether it is fresh at borders.
    fn policy(&self) -> Vec<(Mode, bool)> {
        self.spec.roles.iter().map(|role| (role.mode, role.fresh_at_borders)).collect()
    }

    /// Rejects `max_rollback` if a role can only restart from the beginning.
    fn check_rollback(&self) -> Result<()> {
        let gc_blockers = gc_blockers(&self.image, &self.policy())
            .into_iter()
            .filter(|blocker| blocker.hold != GcBlockReason::NoBorder);
        let unbounded: Vec<String> = gc_blockers.map(|blocker| self.image.role_name(blocker.role).to_owned()).collect();
        if self.spec.max_rollback.is_some() && !unbounded.is_empty() {
            bail!(
                "`max_rollback` cannot be enforced: {} can only restart from the beginning, so their peers would \
                 wait forever\n\
                 hint: let workers save their state at borders, with `mode = \"checkpoint\"`",
                cause::roles(&unbounded)
            );
        }
        Ok(())
    }

    /// Each role's name, and how it is run.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &RoleSpec)> {
        self.image.roles.iter().map(String::as_str).zip(&self.spec.roles)
    }

    /// The workers' working directory.
    pub fn folder(&self) -> &Path {
        Path::new(&self.spec.folder)
    }

    /// Validates the protocol and the session spec locally, with the same checks as the cluster.
    pub fn check(&self) -> Result<()> {
        rekindle_statemachine::protocols::check(&self.image).context("this protocol cannot be run")?;
        let spec = Some(wire_spec(&self.spec, &self.image));
        let start = v1::StartSessionRequest { session: random_session(), spec, ..Default::default() };
        rekindle_statemachine::check_spec(&request::spec(&start, &self.image)?, &self.image)?;
        Ok(())
    }

    /// Adapts the deployment for `run`: placement is ignored, since there is only one agent, and the workers' `TMPDIR`
    /// defaults to `temporary`.
    pub fn on_this_machine(&mut self, temporary: &Path) -> Result<()> {
        let temporary = temporary.to_str().context("the path of the data directory is not UTF-8")?;
        self.spec.placement = Placement::default();
        for role in &mut self.spec.roles {
            role.agent = None;
            role.environment.entry("TMPDIR".to_owned()).or_insert_with(|| temporary.to_owned());
        }
        Ok(())
    }

    /// Calls `change` with each role's name and spec.
    pub fn change_roles(&mut self, mut change: impl FnMut(&str, &mut RoleSpec)) {
        self.image.roles.iter().zip(&mut self.spec.roles).for_each(|(name, role)| change(name, role));
    }

    /// Starts from a snapshot of another session of the protocol.
    pub fn begin(&mut self, from: Snapshot) {
        self.from = Some(from);
    }

    /// Raises the restart budget to at least `restarts`.
    pub fn allow_restarts(&mut self, restarts: u32) {
        self.spec.budget.max_restarts = self.spec.budget.max_restarts.max(restarts);
    }

    /// Registers the protocol and starts the session, unless an identical one is already running.
    pub async fn start(&self, client: &Client, session: &str) -> Result<v1::StartSessionReply> {
        let protocol_id =
            client.register_protocol(registration(&self.program, &self.include, self.name.as_deref())).await?;
        let request = v1::StartSessionRequest {
            session: session.to_owned(),
            protocol_id,
            spec: Some(wire_spec(&self.spec, &self.image)),
            ..Default::default()
        };
        match &self.from {
            Some(snapshot) => Box::pin(snapshot.start(client, request, self.blobs.as_deref())).await,
            None => Ok(client.start_session(request).await?),
        }
    }
}

/// The warnings to show before a deployment runs. `policy` gives the mode of each role, and whether it is fresh at
/// borders.
pub fn warnings(image: &Image, policy: &[(Mode, bool)]) -> Vec<Warning> {
    let gc_blockers = gc_blockers(image, policy);
    let of = |hold: GcBlockReason| -> Vec<String> {
        let roles = gc_blockers.iter().filter(|blocker| blocker.hold == hold);
        roles.map(|blocker| image.role_name(blocker.role).to_owned()).collect()
    };
    let by_hold = GcBlockReason::ALL.into_iter().map(|hold| (hold, of(hold))).filter(|(_, roles)| !roles.is_empty());
    by_hold.map(|(hold, roles)| Warning::keeps(image, hold, roles)).collect()
}

/// How to let a session garbage-collect its history.
const CHECKPOINT_HINT: &str = "Let roles save their state at borders, with `mode = \"checkpoint\"`, or give those that have none \
                          there `fresh_at_borders = true`";

/// Describes what happens to a session that never garbage-collects its history.
fn blocking_note(image: &Image) -> String {
    let most = image.role_ids().map(|role| history_of(image, role)).min().unwrap_or_default();
    format!("the protocol has a loop: past {most} events of a role its worker would wait forever")
}

/// A warning about a deployment, shown before it runs.
#[derive(Clone, Debug, Serialize)]
pub struct Warning {
    /// The roles that it concerns.
    pub roles: Vec<String>,
    pub message: String,
    /// What to do about it.
    pub hint: String,
}

impl Warning {
    /// Warns that these roles, all for the same reason, prevent garbage collection of the session's history.
    fn keeps(image: &Image, hold: GcBlockReason, roles: Vec<String>) -> Self {
        let (can, cure) = match hold {
            GcBlockReason::StartsOver => ("can only start over", CHECKPOINT_HINT),
            GcBlockReason::RunsAgain => {
                ("can only run again from the start, unless checkpoints are saved", CHECKPOINT_HINT)
            }
            GcBlockReason::NoBorder => (
                "can loop inside a `par`, or without learning where a round ends, and so pass no border at which \
                 the other roles checkpoint",
                "Move the loop out of the `par` and end it the same way in all branches, or give roles that keep no \
                 state between rounds `mode = \"stateless\"`",
            ),
        };
        let named = cause::roles(&folded(&roles).split(", ").map(str::to_owned).collect::<Vec<_>>());
        let message = format!("everything since the start of this session is kept, because {named} {can}");
        Warning { roles, message, hint: format!("{}. {cure}", blocking_note(image)) }
    }

    /// The session's history is retained regardless of its roles' settings.
    fn unbounded_history(image: &Image) -> Self {
        let message = "everything since the start of this session is kept, because its strategy ignores the protocol";
        let hint = format!("{}. Leave `strategy` out", blocking_note(image));
        Warning { roles: Vec::new(), message: message.to_owned(), hint }
    }

    /// Formats the warning for standard error.
    pub fn text(&self, output: &Output) -> String {
        format!("{} {}\nhint: {}", output.paint_error(Tone::Change, "warning:"), self.message, self.hint)
    }
}

/// Whether a start was rejected because an ended session still has the name.
pub fn is_name_taken(error: &anyhow::Error) -> bool {
    is_refused(error, NAME_TAKEN)
}

/// Whether a session is refused because one of that name, started from other files, has not ended.
pub fn is_name_in_use(error: &anyhow::Error) -> bool {
    is_refused(error, SESSION_EXISTS)
}

fn is_refused(error: &anyhow::Error, because: &str) -> bool {
    let refusal = error.chain().find_map(|cause| cause.downcast_ref::<ClientError>());
    matches!(refusal, Some(ClientError::Refused { reason, .. }) if reason == because)
}

/// Explains when a session adopts a deployment other than the one it was started with.
pub const REDEPLOY_HINT: &str =
    "a paused session accepts changes to how its workers are run, such as `command`, `env` and limits";

/// Reports that nothing was started because the session already exists. Returns whether the existing session is paused.
pub async fn report_existing(client: &Client, session: &str) -> Result<bool> {
    let summary = client.get_session(session, false).await?.summary.unwrap_or_default();
    let paused = summary.phase() == v1::SessionPhase::Paused;
    say(&if paused {
        let reason = rekindle_statemachine::printable::excerpt(&summary.reason, 500);
        format!("session {session} exists with this deployment and is paused ({reason}): nothing was started")
    } else {
        format!("session {session} is already running with this deployment: nothing was started")
    });
    Ok(paused)
}

/// A protocol as it is sent to the cluster: the sources of all its modules.
pub fn registration(program: &Program, include: &[PathBuf], protocol: Option<&str>) -> v1::RegisterProtocolRequest {
    let sources: Vec<_> =
        program.sources().iter().map(|file| v1::Source { path: file.path.clone(), text: file.text.clone() }).collect();
    v1::RegisterProtocolRequest {
        main: sources.first().map(|main| main.path.clone()).unwrap_or_default(),
        sources,
        protocol: protocol.unwrap_or_default().to_owned(),
        include: include.iter().map(|folder| folder.to_string_lossy().into_owned()).collect(),
        sizes: program.sizes().iter().map(|(family, size)| (family.clone(), u32::from(*size))).collect(),
        ..Default::default()
    }
}

fn wire_spec(spec: &SessionSpec, image: &Image) -> v1::SessionSpec {
    let labels = &spec.placement.labels;
    let roles = image.role_ids().zip(&image.roles).zip(&spec.roles).map(|((id, name), role)| v1::RoleSpec {
        role: name.clone(),
        mode: role.mode.to_wire(),
        command: role.command.clone(),
        environment: role.environment.clone().into_iter().collect(),
        agent: role.agent.as_ref().map(|agent| agent.0.clone()).unwrap_or_default(),
        stall_timeout_ms: role.stall_timeout_ms.unwrap_or(0),
        fresh_at_borders: role.fresh_at_borders,
        grace_ms: role.process.grace_ms,
        must_exit_with_0: role.process.must_exit_with_0,
        silent_log: !role.process.alive_by_log,
        secrets: role.process.secrets.iter().map(|(name, secret)| (name.clone(), wire_secret(secret))).collect(),
        memory_bytes: role.process.limits.memory_bytes.unwrap_or(0),
        open_files: role.process.limits.open_files.unwrap_or(0),
        cpu_thousandths: role.process.limits.cpu_thousandths.unwrap_or(0),
        processes: role.process.limits.processes.unwrap_or(0),
        version: role.process.version.clone(),
        label: labels.get(&id).map(|wanted| wanted.label.clone()).unwrap_or_default(),
        label_preferred: labels.get(&id).is_some_and(|wanted| !wanted.required),
    });
    let backoff = spec.budget.backoff.unwrap_or(DEFAULT_BACKOFF);
    v1::SessionSpec {
        retention: spec.retention.to_wire(),
        roles: roles.collect(),
        max_restarts: spec.budget.max_restarts,
        window_ms: spec.budget.window_ms,
        checkpoint_every: spec.checkpoint_every,
        folder: spec.folder.clone(),
        widen: spec.budget.widen,
        backoff_first_ms: backoff.initial_ms,
        backoff_most_ms: backoff.max_ms,
        lost_after_ms: spec.lost_after_ms,
        line_bytes: spec.sizes.line_bytes,
        checkpoint_bytes: spec.sizes.checkpoint_bytes,
        strategy: spec.strategy.to_wire(),
        spread: spec.placement.spread.clone().unwrap_or_default(),
        max_rollback: spec.max_rollback.map_or(0, NonZeroU32::get),
    }
}

fn wire_secret(secret: &Secret) -> v1::Secret {
    let from = match secret {
        Secret::File(file) => v1::secret::From::File(file.clone()),
        Secret::Variable(variable) => v1::secret::From::Variable(variable.clone()),
    };
    v1::Secret { from: Some(from) }
}

/// Rejects a role that a flag names and the protocol does not have.
pub fn known_role(image: &Image, flag: &str, role: &str) -> Result<()> {
    if image.role(role).is_some() {
        return Ok(());
    }
    let roles = image.roles.join(", ");
    Err(crate::exit::usage(format!(
        "{flag}: protocol `{}` has no role `{role}`\nhint: its roles are {roles}",
        image.name
    )))
}
