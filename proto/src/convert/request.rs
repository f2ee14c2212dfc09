//! Converts requests to commands: resolves role names to ids, and compiles protocol sources to images.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroU32;

use rand::RngCore;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::{Mode, Retention};
pub use rekindle_protocol::recovery::table::{Policy, RecoveryTable};
use rekindle_protocol::{image::Image, load};
use rekindle_statemachine::command::{Command, Duty, ExternalMessage, ResumeFrom};
use rekindle_statemachine::ids::{AgentId, Generation, ProtocolId, RequestId, SessionId, SessionSecret};
use rekindle_statemachine::limits::SESSION_BYTES;
use rekindle_statemachine::printable;
use rekindle_statemachine::saved::{SavedRole, SavedStep};
use rekindle_statemachine::spec::{
    Backoff, EXTERNAL_COMMAND, LabelConstraint, Placement, ProcessLimits, ProcessSpec, RestartBudget, RoleSpec, Rules,
    Secret, SessionSpec, Sizes, Strategy,
};

use super::closed::{EnumError, WireEnum};
use super::saved::{saved_roles, saved_steps};
use crate::status::RequestError;
use crate::v1;

/// The default restart backoff.
pub const DEFAULT_BACKOFF: Backoff = Backoff { initial_ms: 100, max_ms: 10_000 };
/// The default time for which a session waits for an unresponsive agent.
pub const DEFAULT_LOST_AFTER_MS: u64 = 10_000;

/// Maximum characters of a name that an error message repeats.
const MAX_NAME_CHARS: usize = 100;

/// A command with its request id, or why the request is invalid.
pub type Prepared = Result<(RequestId, Command), RequestError>;

/// The id of a request: 16 bytes.
pub fn request_id(bytes: &[u8]) -> Result<RequestId, RequestError> {
    bytes
        .try_into()
        .map(RequestId)
        .map_err(|_| RequestError::invalid(format!("a request id is 16 random bytes, this one has {}", bytes.len())))
}

/// Compiles the sources. Compiler diagnostics reject the request, with their rendered text as the message.
///
/// Polls `lasts` to check that the caller is still waiting. Once it has returned false, the result is meaningless.
pub fn register_protocol(
    request: &v1::RegisterProtocolRequest,
    lasts: impl Fn() -> bool + Send + Sync + 'static,
) -> Result<Command, RequestError> {
    let sources: HashMap<&str, &str> =
        request.sources.iter().map(|source| (source.path.as_str(), source.text.as_str())).collect();
    if !sources.contains_key(request.main.as_str()) {
        return Err(RequestError::invalid(format!("the main module `{}` is not among the sources", request.main)));
    }
    let mut read = |path: &str| sources.get(path).map(|text| (*text).to_owned());
    let name = Some(request.protocol.as_str()).filter(|name| !name.is_empty());
    let sizes = request.sizes.iter().map(|(family, size)| (family.clone(), u16::try_from(*size).unwrap_or(u16::MAX)));
    let image = load(&request.main, &request.include, &mut read)
        .and_then(|program| program.with_sizes(sizes.collect()).with_continue_check(lasts).compile(name))
        .map_err(|report| RequestError::Invalid { reason: "PROTOCOL", message: report.to_string() })?;
    Ok(Command::RegisterProtocol { image })
}

/// The session's spec, with its roles in the protocol's order.
pub fn spec(request: &v1::StartSessionRequest, image: &Image) -> Result<SessionSpec, RequestError> {
    let spec = request.spec.as_ref().ok_or_else(|| RequestError::invalid("the session has no spec"))?;
    // Validate the id before any expensive work.
    session_id(&request.session)?;
    session_spec(spec, image)
}

/// The settings that determine a protocol's recovery table.
pub fn policy(spec: &SessionSpec) -> Policy {
    Policy { retention: spec.retention, modes: spec.roles.iter().map(|role| role.mode).collect() }
}

/// The command that starts a session, from the request's validated parts and a newly generated secret.
pub fn start_session(
    request: &v1::StartSessionRequest,
    spec: SessionSpec,
    table: RecoveryTable,
    InitialState { from, steps }: InitialState,
) -> Command {
    let (session, protocol) = (SessionId(request.session.clone()), ProtocolId(request.protocol_id.clone()));
    if steps.is_empty() {
        Command::StartSession { session, protocol, spec, table, generation: None, secret: Some(new_secret()), from }
    } else {
        Command::StartSessionWithSteps { session, protocol, spec, table, secret: new_secret(), from, steps }
    }
}

/// The snapshot that a session starts from. Empty if it starts at the beginning.
#[derive(Debug, Default)]
pub struct InitialState {
    from: Vec<SavedRole>,
    steps: Vec<Vec<SavedStep>>,
}

/// The snapshot from which the session starts, if the request has one.
pub fn beginning(request: &v1::StartSessionRequest, image: &Image) -> Result<InitialState, RequestError> {
    let Some(saved) = &request.from else { return Ok(InitialState::default()) };
    if saved.protocol_id != request.protocol_id {
        let (other, this) = (printable::excerpt(&saved.protocol_id, MAX_NAME_CHARS), &request.protocol_id);
        return Err(RequestError::invalid(format!("the snapshot is a session of protocol `{other}`, not of `{this}`")));
    }
    Ok(InitialState { from: saved_roles(saved, image)?, steps: saved_steps(saved, image) })
}

fn new_secret() -> SessionSecret {
    let mut random = [0; 32];
    rand::rng().fill_bytes(&mut random);
    SessionSecret::new(random)
}

/// The id of a new session. Ids are written on command lines: one that begins with `-` would be taken for a flag.
pub fn session_id(text: &str) -> Result<SessionId, RequestError> {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if text.is_empty() || text.len() > SESSION_BYTES || text.starts_with('-') || !text.bytes().all(fits) {
        let shown = printable::excerpt(text, SESSION_BYTES);
        return Err(RequestError::invalid(format!(
            "`{shown}` is not a valid session id: use 1 to {SESSION_BYTES} lower-case letters, digits or `-`, not \
             starting with `-`"
        )));
    }
    Ok(SessionId(text.to_owned()))
}

/// Validates the working directory and commands of the workers. None may contain a NUL, and the directory must be absolute so that it does
/// not depend on the agent's own working directory.
fn check_process(folder: &str, roles: &[RoleSpec]) -> Result<(), RequestError> {
    if !folder.starts_with('/') || folder.contains('\0') {
        let shown = printable::excerpt(folder, MAX_NAME_CHARS);
        return Err(RequestError::invalid(format!(
            "the directory of a session must be an absolute path, but is `{shown}`"
        )));
    }
    for role in roles {
        if role.command.iter().any(|word| word.contains('\0')) {
            return Err(RequestError::invalid("a command holds a NUL character"));
        }
        let secrets = role.process.secrets.iter().map(|(name, secret)| match secret {
            Secret::File(place) | Secret::Variable(place) => (name, place),
        });
        let bad = role
            .environment
            .iter()
            .chain(secrets)
            .find(|(name, value)| name.is_empty() || name.contains(['=', '\0']) || value.contains('\0'));
        if let Some((name, _)) = bad {
            let shown = printable::excerpt(name, MAX_NAME_CHARS);
            return Err(RequestError::invalid(format!("`{shown}` is not a valid environment variable")));
        }
    }
    Ok(())
}

/// Cancels a session.
pub fn cancel_session(request: &v1::CancelSessionRequest) -> Prepared {
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    Ok((request_id(&request.request_id)?, Command::CancelSession { session, generation }))
}

/// Deletes a session that has ended.
pub fn delete_session(request: &v1::DeleteSessionRequest) -> Prepared {
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    Ok((request_id(&request.request_id)?, Command::DeleteSession { session, generation }))
}

/// Deletes a protocol.
pub fn delete_protocol(request: &v1::DeleteProtocolRequest) -> Prepared {
    let protocol = ProtocolId(request.protocol_id.clone());
    Ok((request_id(&request.request_id)?, Command::DeleteProtocol { protocol }))
}

/// Resumes a paused session.
pub fn resume_session(request: &v1::ResumeSessionRequest, image: &Image) -> Result<Command, RequestError> {
    let from = match (request.role.as_str(), request.from_stable) {
        ("", true) => ResumeFrom::Stable,
        ("", false) => ResumeFrom::Line,
        (name, false) => ResumeFrom::StableOf(image.role(name).ok_or_else(|| unknown_role(image, name))?),
        (_, true) => {
            return Err(RequestError::invalid("either one role or all roles can roll back to the stable line"));
        }
    };
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    Ok(Command::ResumeSession { session, generation, from })
}

/// Makes a session's roles checkpoint.
pub fn save_session(request: &v1::SaveSessionRequest, image: &Image) -> Result<Command, RequestError> {
    let role = |name: &str| image.role(name).ok_or_else(|| unknown_role(image, name));
    Ok(Command::SaveSession {
        session: SessionId(request.session.clone()),
        generation: Generation(request.generation),
        border: request.border,
        role: (!request.role.is_empty()).then(|| role(&request.role)).transpose()?,
    })
}

/// Sends a signal as an external role. Any other role is rejected, because its signal would never be delivered.
pub fn say(request: &v1::SayRequest, image: &Image, spec: &SessionSpec) -> Result<Command, RequestError> {
    let saying = request.saying.as_ref().ok_or_else(|| RequestError::invalid("the request has no signal"))?;
    let role = |name: &str| image.role(name).ok_or_else(|| unknown_role(image, name));
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    let payload = saying.payload.clone().into_bytes();
    let (to, saying_role) = (role(&saying.to)?, role(&request.role)?);
    if !spec.roles.get(saying_role.index()).is_some_and(RoleSpec::is_external) {
        let name = image.role_name(saying_role);
        let message = format!("role `{name}` is not an external role: its `command` is not {EXTERNAL_COMMAND:?}");
        return Err(RequestError::Unfit { reason: "NOT_OUTSIDE", message });
    }
    let saying = ExternalMessage { to, label: saying.label.clone(), payload };
    Ok(match request.after {
        Some(after) => Command::Answer { session, generation, role: saying_role, signal: saying, after },
        None => Command::SendSignal { session, generation, role: saying_role, signal: saying },
    })
}

/// Restarts a role.
pub fn restart_role(request: &v1::RestartRoleRequest, image: &Image) -> Result<Command, RequestError> {
    let role = image.role(&request.role).ok_or_else(|| unknown_role(image, &request.role))?;
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    Ok(Command::RestartRole { session, generation, role })
}

/// Moves a role to another agent.
pub fn move_role(request: &v1::MoveRoleRequest, image: &Image) -> Result<Command, RequestError> {
    let role = image.role(&request.role).ok_or_else(|| unknown_role(image, &request.role))?;
    let (session, generation) = (SessionId(request.session.clone()), Generation(request.generation));
    let to = Some(AgentId(request.agent.clone())).filter(|agent| !agent.0.is_empty());
    Ok(Command::MoveRole { session, generation, role, to })
}

/// Sets whether an agent is open, cordoned or draining.
pub fn cordon_agent(request: &v1::CordonAgentRequest) -> Result<Command, RequestError> {
    let duty = Duty::from_wire(request.duty).map_err(|error| RequestError::invalid(error.to_string()))?;
    Ok(Command::CordonAgent { agent: AgentId(request.agent.clone()), duty })
}

pub(super) fn unknown_role(image: &Image, role: &str) -> RequestError {
    let shown = printable::excerpt(role, MAX_NAME_CHARS);
    let roles = image.roles.join(", ");
    RequestError::invalid(format!("protocol `{}` has no role `{shown}`: its roles are {roles}", image.name))
}

/// Declares an agent and its disk permanently lost.
pub fn lose_agent(request: &v1::LoseAgentRequest) -> Prepared {
    Ok((request_id(&request.request_id)?, Command::LoseAgent { agent: AgentId(request.agent.clone()) }))
}

fn session_spec(spec: &v1::SessionSpec, image: &Image) -> Result<SessionSpec, RequestError> {
    let retention = Retention::from_wire(spec.retention).map_err(|error| RequestError::invalid(error.to_string()))?;
    let mut given = BTreeMap::new();
    for role in &spec.roles {
        if image.role(&role.role).is_none() {
            return Err(unknown_role(image, &role.role));
        }
        if given.insert(role.role.as_str(), role).is_some() {
            return Err(RequestError::invalid(format!("role `{}` is given twice", role.role)));
        }
    }
    let roles = image.roles.iter().map(|name| match given.get(name.as_str()) {
        Some(role) => role_spec(role),
        None => Err(RequestError::invalid(format!("role `{name}` of protocol `{}` is not given", image.name))),
    });
    let roles: Vec<_> = roles.collect::<Result<_, _>>()?;
    check_process(&spec.folder, &roles)?;
    let label = |(id, name): (RoleId, &String)| Some((id, wanted(given.get(name.as_str())?)?));
    Ok(SessionSpec {
        retention,
        roles,
        budget: RestartBudget {
            max_restarts: spec.max_restarts,
            window_ms: spec.window_ms,
            widen: spec.widen,
            backoff: Some(Backoff {
                initial_ms: or_default(spec.backoff_first_ms, DEFAULT_BACKOFF.initial_ms),
                max_ms: or_default(spec.backoff_most_ms, DEFAULT_BACKOFF.max_ms),
            }),
        },
        folder: spec.folder.clone(),
        checkpoint_every: spec.checkpoint_every.max(1),
        lost_after_ms: or_default(spec.lost_after_ms, DEFAULT_LOST_AFTER_MS),
        sizes: Sizes {
            line_bytes: or_default(spec.line_bytes, Sizes::default().line_bytes),
            checkpoint_bytes: or_default(spec.checkpoint_bytes, Sizes::default().checkpoint_bytes),
        },
        rules: Rules::Current,
        strategy: strategy(spec.strategy)?,
        placement: Placement {
            spread: Some(spec.spread.clone()).filter(|name| !name.is_empty()),
            labels: image.role_ids().zip(&image.roles).filter_map(label).collect(),
        },
        max_rollback: NonZeroU32::new(spec.max_rollback),
    })
}

fn wanted(role: &v1::RoleSpec) -> Option<LabelConstraint> {
    let wanted = LabelConstraint { label: role.label.clone(), required: !role.label_preferred };
    Some(wanted).filter(|wanted| !wanted.label.is_empty())
}

fn strategy(number: i32) -> Result<Strategy, RequestError> {
    match Strategy::from_wire(number) {
        Err(EnumError::Unspecified { .. }) => Ok(Strategy::Protocol),
        strategy => strategy.map_err(|error| RequestError::invalid(error.to_string())),
    }
}

fn or_default(number: u64, default: u64) -> u64 {
    if number == 0 { default } else { number }
}

fn secret((name, secret): (&String, &v1::Secret)) -> Result<(String, Secret), RequestError> {
    use v1::secret::From;
    let secret = match &secret.from {
        Some(From::File(file)) => Secret::File(file.clone()),
        Some(From::Variable(variable)) => Secret::Variable(variable.clone()),
        None => return Err(RequestError::invalid(format!("the secret `{name}` has no source"))),
    };
    Ok((name.clone(), secret))
}

fn role_spec(role: &v1::RoleSpec) -> Result<RoleSpec, RequestError> {
    let mode =
        Mode::from_wire(role.mode).map_err(|error| RequestError::invalid(format!("role `{}`: {error}", role.role)))?;
    if role.command.is_empty() {
        return Err(RequestError::invalid(format!("role `{}` has no command", role.role)));
    }
    Ok(RoleSpec {
        mode,
        command: role.command.clone(),
        environment: role.environment.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
        agent: Some(AgentId(role.agent.clone())).filter(|agent| !agent.0.is_empty()),
        stall_timeout_ms: Some(role.stall_timeout_ms).filter(|timeout| *timeout > 0),
        fresh_at_borders: role.fresh_at_borders,
        process: ProcessSpec {
            grace_ms: role.grace_ms,
            must_exit_with_0: role.must_exit_with_0,
            alive_by_log: !role.silent_log,
            secrets: role.secrets.iter().map(secret).collect::<Result<_, _>>()?,
            limits: ProcessLimits {
                memory_bytes: limit(role.memory_bytes),
                open_files: limit(role.open_files),
                cpu_thousandths: limit(role.cpu_thousandths),
                processes: limit(role.processes),
            },
            version: role.version.clone(),
        },
    })
}

/// 0 means no limit.
fn limit(most: u64) -> Option<u64> {
    Some(most).filter(|most| *most > 0)
}

#[cfg(test)]
mod tests {
    use rekindle_protocol::recovery::table::recovery_table;

    use super::*;

    const PING: &str =
        "module Ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n  pong() from B to A;\n}\n";

    fn sources(text: &str) -> v1::RegisterProtocolRequest {
        v1::RegisterProtocolRequest {
            sources: vec![v1::Source { path: "Ping.scr".into(), text: text.into() }],
            main: "Ping.scr".into(),
            ..Default::default()
        }
    }

    fn image() -> Image {
        match register_protocol(&sources(PING), || true) {
            Ok(Command::RegisterProtocol { image }) => image,
            other => panic!("{other:?}"),
        }
    }

    fn role(name: &str) -> v1::RoleSpec {
        v1::RoleSpec {
            role: name.into(),
            mode: Mode::Restart.to_wire(),
            command: vec!["./worker".into()],
            ..Default::default()
        }
    }

    fn start(roles: Vec<v1::RoleSpec>) -> Result<Command, RequestError> {
        let folder = "/".to_owned();
        let retention = Retention::Retained.to_wire();
        let spec = v1::SessionSpec { retention, roles, max_restarts: 3, window_ms: 1000, folder, ..Default::default() };
        let request = v1::StartSessionRequest { session: "s".into(), spec: Some(spec), ..Default::default() };
        let spec = super::spec(&request, &image())?;
        let table = recovery_table(&image(), &policy(&spec));
        Ok(start_session(&request, spec, table, InitialState::default()))
    }

    #[test]
    fn compiler_diagnostics_become_the_error_message() {
        let error =
            register_protocol(&sources(&PING.replace("from B to A", "from B to C")), || true).expect_err("no role C");
        let RequestError::Invalid { reason: "PROTOCOL", message } = error else { panic!("{error}") };
        assert!(message.starts_with("error["), "{message}");
        assert!(message.contains("Ping.scr:4:"), "{message}");
        let missing = v1::RegisterProtocolRequest { main: "Other.scr".into(), ..sources(PING) };
        let error = register_protocol(&missing, || true).expect_err("no such source");
        assert!(error.to_string().contains("`Other.scr` is not among the sources"), "{error}");
    }

    #[test]
    fn roles_come_in_the_order_of_the_protocol() {
        let mut second = role("B");
        second.mode = Mode::Replay.to_wire();
        second.agent = "west".into();
        let Ok(Command::StartSession { spec, table, .. }) = start(vec![second, role("A")]) else { panic!() };
        assert_eq!(spec.roles[0].mode, Mode::Restart);
        assert_eq!(spec.roles[0].agent, None);
        assert_eq!(spec.roles[1].mode, Mode::Replay);
        assert_eq!(spec.roles[1].agent, Some(AgentId("west".into())));
        assert_eq!(table.rows.len(), 2);
    }

    #[test]
    fn session_ids_are_safe_for_command_lines_and_terminals() {
        for good in ["s", "s-1", "0", &"x".repeat(64)] {
            assert_eq!(session_id(good), Ok(SessionId(good.to_owned())));
        }
        for bad in ["", "-s", "--help", "S", "a b", "a\nb", "\u{1b}[2J", &"x".repeat(65), &"\u{7}".repeat(1 << 20)] {
            let error = session_id(bad).expect_err("refused").to_string();
            assert!(error.len() < 1_000 && !error.contains(|char: char| char.is_control()), "{error}");
        }
    }

    #[test]
    fn invalid_process_settings_are_rejected() {
        let spec = |folder: &str, role: v1::RoleSpec| v1::SessionSpec {
            retention: Retention::Retained.to_wire(),
            roles: vec![role, self::role("B")],
            folder: folder.into(),
            ..Default::default()
        };
        let variable = |name: &str, value: &str| v1::RoleSpec {
            environment: [(name.to_owned(), value.to_owned())].into(),
            ..role("A")
        };
        assert!(session_spec(&spec("/srv", variable("A", "b=c")), &image()).is_ok());
        for (folder, role) in [
            ("", role("A")),
            ("srv", role("A")),
            ("/srv\0", role("A")),
            ("/srv", v1::RoleSpec { command: vec!["a\0b".into()], ..role("A") }),
            ("/srv", variable("A=B", "c")),
            ("/srv", variable("", "c")),
            ("/srv", variable("A", "c\0")),
        ] {
            assert!(session_spec(&spec(folder, role), &image()).is_err());
        }
    }

    #[test]
    fn errors_name_the_mistake_in_a_deployment() {
        let cases = [
            (vec![role("A")], "role `B` of protocol `Ping` is not given"),
            (vec![role("A"), role("B"), role("C")], "protocol `Ping` has no role `C`: its roles are A, B"),
            (vec![role("A"), role("B"), role("A")], "role `A` is given twice"),
            (vec![role("A"), v1::RoleSpec { command: Vec::new(), ..role("B") }], "role `B` has no command"),
            (vec![role("A"), v1::RoleSpec { mode: 0, ..role("B") }], "role `B`: no mode is given"),
            (
                vec![role("A"), v1::RoleSpec { mode: 9, ..role("B") }],
                "role `B`: no mode has the number 9 in this release",
            ),
        ];
        for (roles, message) in cases {
            assert_eq!(start(roles).expect_err(message).to_string(), message);
        }
        assert!(request_id(&[1, 2, 3]).is_err());
        assert_eq!(request_id(&[7; 16]), Ok(RequestId([7; 16])));
    }
}
