//! Validates and starts a session. Its launch is recovery 0, a recovery to the start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_model::cluster::agents::check_label;
use rekindle_model::cluster::limits as cluster_limits;
use rekindle_model::cluster::workers::Secret;
use rekindle_model::ids::{
    Epoch, Generation, Incarnation, ProtocolId, RecoveryNumber, SessionId, SessionSecret, TableId,
};
use rekindle_model::reply::reasons::{InvalidReason, Quantity};
use rekindle_model::reply::{EntryReply, Rejection};
use rekindle_model::values::checkpoint_files::BlobName;
use rekindle_protocol::history::{Base, History};
use rekindle_protocol::image::{Image, Machine};
use rekindle_protocol::recovery::line::{Cause, Lost, RecoveryLine, RoleLine, RoleRun, Run};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_protocol::recovery::stable::stable_line;
use rekindle_protocol::recovery::table::RecoveryTable;

use crate::directive::DirectiveChange;
use crate::events::SessionEventKind;
use crate::limits;
use crate::recovery::{Decision, Opening, Restoring, Scope};
use crate::rules::context::{EntryMeta, RuleContext};
use crate::rules::{directives, placement, strategy};
use crate::saved::{SavedRole, SavedState};
use crate::session::{Phase, Role, RoleProgress, Session};
use crate::spec::{RoleSpec, SessionSpec};

/// A request to start a session.
pub(crate) struct Launch<'a> {
    pub(crate) session: &'a SessionId,
    pub(crate) protocol: &'a ProtocolId,
    pub(crate) spec: &'a SessionSpec,
    pub(crate) table: &'a RecoveryTable,
    pub(crate) generation: Option<Generation>,
    pub(crate) secret: Option<SessionSecret>,
    pub(crate) from: &'a [SavedRole],
}

/// The reply to a start request whose name is taken.
pub(crate) fn name_is_taken(existing: &Session, launch: &Launch<'_>) -> Result<EntryReply, Rejection> {
    let session = existing.id.clone();
    let same = existing.protocol == *launch.protocol && existing.spec == *launch.spec;
    if launch.generation == Some(Generation::LEGACY) {
        // The reply under format 1, whose logs must replay to the same state as their snapshots.
        return if same { Ok(EntryReply::Done) } else { Err(Rejection::SessionExists(session)) };
    }
    if let Phase::Ended { outcome, reason, .. } = &existing.phase {
        let reason = reason.as_ref().map(|reason| Box::new(reason.into()));
        return Err(Rejection::NameTaken { session, outcome: *outcome, reason });
    }
    if same { Ok(EntryReply::AlreadyRunning) } else { Err(Rejection::SessionExists(session)) }
}

/// Whether the request names a paused session and changes only settings that do not affect its history.
pub(crate) fn is_spec_update(existing: &Session, launch: &Launch<'_>) -> bool {
    existing.paused.is_some()
        && !existing.has_ended()
        && existing.protocol == *launch.protocol
        && launch.from.is_empty()
        && existing.spec != *launch.spec
        && existing.spec.can_become(launch.spec)
}

/// Adopts the new worker settings. Running processes are unaffected.
pub(crate) fn update_spec(
    session: &mut Session,
    launch: &Launch<'_>,
    effects: &mut Vec<DirectiveChange>,
) -> EntryReply {
    session.spec = launch.spec.clone();
    // Otherwise the directive that follows the decision carries the new spec.
    if matches!(session.phase, Phase::Restoring(_)) {
        directives::order_everyone(session, effects);
    }
    EntryReply::SpecUpdated
}

/// Builds a session from a validated request, ready to launch.
pub(crate) fn new_session(
    meta: EntryMeta,
    generation: Generation,
    launch: &Launch<'_>,
    image: &Image,
    table: TableId,
) -> Session {
    let EntryMeta { time, proposer, .. } = meta;
    let opening = Opening {
        number: RecoveryNumber(0),
        epoch: Epoch(1),
        scope: Scope::Minimal,
        failed: Vec::new(),
        frozen: Vec::new(),
        widened: Vec::new(),
        detected: time,
        opened: time,
        opened_by: proposer,
    };
    let from: Vec<SavedRole> =
        if launch.from.is_empty() { image.roles.iter().map(|_| at_start()).collect() } else { launch.from.to_vec() };
    let decision = Decision { line: beginning(image, &from), time, by: proposer, undone: Vec::new() };
    Session {
        id: launch.session.clone(),
        generation,
        secret: launch.secret,
        protocol: launch.protocol.clone(),
        spec: launch.spec.clone(),
        started: time,
        phase: Phase::Restoring(Box::new(Restoring { opening, decision, acknowledged: BTreeMap::new() })),
        epoch: Epoch(1),
        revision: 0,
        roles: from.into_iter().map(new_role).collect(),
        events: VecDeque::new(),
        failures: Vec::new(),
        past: VecDeque::new(),
        table: Some(table),
        orders: BTreeMap::new(),
        events_since_scan: 0,
        stall_reported: false,
        paused: None,
        checkpoint_requested: false,
    }
}

fn at_start() -> SavedRole {
    SavedRole { base: Base::default(), state: None }
}

/// A role whose stable line is the saved position, and which has no process yet.
fn new_role(from: SavedRole) -> Role {
    Role { incarnation: Incarnation(1), restarting: true, progress: RoleProgress::starting_from(from), ..Role::new() }
}

/// Handles the rest of [`Command::StartSession`](crate::Command::StartSession): starts every role.
pub(crate) fn launch(ctx: &RuleContext<'_>, session: &mut Session, effects: &mut Vec<DirectiveChange>) {
    placement::place(ctx, &session.spec, &mut session.roles);
    session.record_event(ctx.meta.time, SessionEventKind::Started);
    directives::order_everyone(session, effects);
}

/// The cut at which a session begins.
fn beginning(image: &Image, from: &[SavedRole]) -> RecoveryLine {
    let line = |(machine, SavedRole { base, .. }): (&Machine, &SavedRole)| RoleLine {
        position: Some(base.position),
        state: Some(base.state.unwrap_or(machine.initial)),
        restarted: true,
        base: base.position,
        sent: base.sent.clone(),
        received: base.received.clone(),
        lost: Lost::default(),
        cause: Cause::NothingUndone,
    };
    RecoveryLine { roles: image.machines.iter().zip(from).map(line).collect(), in_transit: Vec::new() }
}

/// Validates a start request.
pub(crate) fn check(launch: &Launch<'_>, image: &Image) -> Result<(), Rejection> {
    let name = &launch.session.0;
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.is_empty() || name.len() > cluster_limits::SESSION_BYTES || !name.bytes().all(fits) {
        return invalid(format!(
            "a session's name is 1 to {} lower-case letters, digits or `-`",
            cluster_limits::SESSION_BYTES
        ));
    }
    check_spec(launch.spec, image)?;
    check_beginning(launch, image)?;
    check_table(launch.table, image)
}

/// Checks that the roles can continue from their saved states, each under its mode and all consistently.
fn check_beginning(launch: &Launch<'_>, image: &Image) -> Result<(), Rejection> {
    let Launch { spec, from, .. } = *launch;
    if from.is_empty() {
        return Ok(());
    }
    if from.len() != image.roles.len() {
        return invalid(format!("protocol `{}` has {} roles", image.name, image.roles.len()));
    }
    for (((SavedRole { base, state }, role), machine), name) in
        from.iter().zip(&spec.roles).zip(&image.machines).zip(&image.roles)
    {
        let at = base.state.unwrap_or(machine.initial);
        if machine.state(at).is_none() || !base.is_plausible() {
            return invalid(format!("role `{name}` would begin in a state that it does not have"));
        }
        if state.as_ref().is_some_and(|state| state.inline_bytes() > limits::CHECKPOINT_BYTES) {
            return Err(Rejection::limit("bytes of a checkpoint in the log", limits::CHECKPOINT_BYTES));
        }
        let blob = state.as_ref().and_then(SavedState::blob);
        if blob.is_some_and(|blob| blob.name != BlobName::initial(base.position)) {
            return invalid(format!("role `{name}` would begin with a blob that belongs to another session"));
        }
        let fresh = role.fresh_at_borders && machine.is_border(at);
        let can = match role.mode {
            Mode::Stateless => true,
            Mode::Restart => false,
            Mode::Checkpoint | Mode::Replay => state.is_some() || fresh,
        };
        if base.position > 0 && !can {
            return invalid(InvalidReason::NoState { role: name.to_owned(), position: base.position });
        }
    }
    let role_run = |(SavedRole { base, .. }, role): (&SavedRole, &RoleSpec)| RoleRun {
        history: History { base: base.clone(), ..History::default() },
        mode: role.mode,
        checkpoints: BTreeSet::new(),
        fresh_at_borders: role.fresh_at_borders,
        failed: None,
        lost: Lost::default(),
    };
    let roles = from.iter().zip(&spec.roles).map(|role| Some(role_run(role))).collect();
    let together = stable_line(Run { image, retention: spec.retention, roles });
    together
        .map(|_| ())
        .map_err(|error| Rejection::Invalid(InvalidReason::InconsistentStart { error: error.to_string() }))
}

/// Whether a session of `image` can be started with this spec. Clients use it to check a deployment beforehand.
fn check_spec(spec: &SessionSpec, image: &Image) -> Result<(), Rejection> {
    if spec.roles.len() != image.roles.len() {
        return invalid(format!("protocol `{}` has {} roles", image.name, image.roles.len()));
    }
    if let Some(role) = spec.roles.iter().position(|role| role.command.first().is_none_or(String::is_empty)) {
        return invalid(format!("role `{}` has no command", image.roles[role]));
    }
    if spec.roles.iter().map(command_bytes).sum::<usize>() > limits::COMMAND_BYTES {
        return Err(Rejection::limit("bytes of the commands and environments of a session", limits::COMMAND_BYTES));
    }
    if spec.folder.len() > limits::DIRECTORY_BYTES {
        return Err(Rejection::limit(Quantity::DirectoryBytes, limits::DIRECTORY_BYTES));
    }
    if spec.checkpoint_every == 0 {
        return invalid(InvalidReason::ZeroCheckpointInterval);
    }
    if spec.max_rollback.is_some() && !strategy::follows_the_line(spec.strategy) {
        return invalid(InvalidReason::MaxRollback);
    }
    if !(1..=limits::LINE_BYTES as u64).contains(&spec.sizes.line_bytes) {
        return Err(Rejection::limit(Quantity::LineBytes, limits::LINE_BYTES));
    }
    let labels = spec.placement.labels.values().map(|constraint| &constraint.label);
    labels.chain(&spec.placement.spread).try_for_each(|label| check_label(label))?;
    if spec.budget.max_restarts > limits::RESTARTS {
        return Err(Rejection::limit(Quantity::Restarts, limits::RESTARTS as usize));
    }
    Ok(())
}

/// Size of a role's command and environment. A word counts at least one byte, so that empty ones are bounded too.
fn command_bytes(role: &RoleSpec) -> usize {
    let variables = role.environment.iter().flat_map(|(name, value)| [name, value]);
    let secrets = role.process.secrets.iter().flat_map(|(name, secret)| match secret {
        Secret::File(place) | Secret::Variable(place) => [name, place],
    });
    let words = role.command.iter().chain(variables).chain(secrets).chain(role.agent.as_ref().map(|agent| &agent.0));
    words.map(|word| word.len() + 1).sum()
}

fn check_table(table: &RecoveryTable, image: &Image) -> Result<(), Rejection> {
    let wrong = || invalid(format!("the recovery table is not one of protocol `{}`", image.name));
    if table.rows.len() != image.roles.len() {
        return wrong();
    }
    let mut entries = 0;
    for (rows, machine) in table.rows.iter().zip(&image.machines) {
        if !rows.is_empty() && rows.len() != machine.states.len() {
            return wrong();
        }
        for row in rows {
            let fits =
                row.roles.len() == image.roles.len()
                    && row.roles.iter().zip(&image.machines).all(|(states, machine)| {
                        states.last().is_none_or(|&greatest| machine.state(greatest).is_some())
                    });
            if !fits {
                return wrong();
            }
            entries += row.roles.iter().map(|states| states.len() + 1).sum::<usize>();
        }
    }
    if entries > limits::TABLE_ENTRIES {
        return Err(Rejection::limit("entries of a recovery table", limits::TABLE_ENTRIES));
    }
    Ok(())
}

fn invalid(reason: impl Into<InvalidReason>) -> Result<(), Rejection> {
    Err(Rejection::invalid(reason))
}
