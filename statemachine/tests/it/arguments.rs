//! Parsing the arguments of script directives.

use std::collections::BTreeMap;

use datadriven::TestCase;
use rekindle_legacy::command::FailureCause;
use rekindle_legacy::spec::{
    Backoff, LabelConstraint, Placement, ProcessSpec, RestartBudget, RoleSpec, Rules, SessionSpec, Sizes, Strategy,
};
use rekindle_model::ids::{AgentId, AgentInstance, Generation, Incarnation, RecoveryNumber, SessionId};
use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::policy::{Mode, Retention};

/// Arguments of one directive.
pub(crate) struct Arguments<'a>(pub(crate) &'a mut TestCase);

impl Arguments<'_> {
    pub(crate) fn word(&mut self, name: &str) -> Option<String> {
        self.0.try_take_arg::<String>(name).expect("one value")
    }

    pub(crate) fn number(&mut self, name: &str) -> Option<u64> {
        self.0.try_take_arg::<u64>(name).expect("a number")
    }

    pub(crate) fn words(&mut self, name: &str) -> Vec<String> {
        self.0.try_take_args::<String>(name).expect("values").unwrap_or_default()
    }

    pub(crate) fn flag(&mut self, name: &str) -> bool {
        self.0.take_flag(name).expect("a flag")
    }

    pub(crate) fn session(&mut self) -> SessionId {
        SessionId(self.word("session").unwrap_or_else(|| "s1".to_owned()))
    }

    pub(crate) fn generation(&mut self) -> Generation {
        self.number("generation").map_or(Generation::UNNAMED, Generation)
    }

    pub(crate) fn agent(&mut self) -> AgentId {
        AgentId(self.word("agent").expect("agent="))
    }

    pub(crate) fn instance(&mut self) -> AgentInstance {
        AgentInstance(self.number("instance").unwrap_or(1))
    }

    pub(crate) fn incarnation(&mut self) -> Incarnation {
        Incarnation(self.number("incarnation").expect("incarnation="))
    }

    pub(crate) fn recovery(&mut self) -> RecoveryNumber {
        let number = self.number("recovery").expect("recovery=");
        RecoveryNumber(u32::try_from(number).expect("a small number"))
    }

    pub(crate) fn position(&mut self) -> usize {
        usize::try_from(self.number("at").expect("at=")).expect("a small position")
    }
}

/// The failure cause for a report.
pub(crate) fn cause(arguments: &mut Arguments<'_>) -> FailureCause {
    if let Some(position) = arguments.number("lost-checkpoint") {
        return FailureCause::CheckpointLost { position, message: "it is not there".to_owned() };
    }
    if let Some(position) = arguments.number("changed-since") {
        return FailureCause::CodeChanged { position };
    }
    if arguments.flag("with-its-keeper") {
        return FailureCause::SupervisorLost;
    }
    match (arguments.word("cannot-go-on"), arguments.word("sent")) {
        (Some(message), _) => FailureCause::CannotRun { message },
        (None, Some(got)) => FailureCause::Violation { state: "s".to_owned(), expected: Vec::new(), got },
        (None, None) => FailureCause::Signalled { signal: 9 },
    }
}

pub(crate) fn spec(arguments: &mut Arguments<'_>, image: &Image) -> SessionSpec {
    let mode = |text: &str| match text {
        "restart" => Mode::Restart,
        "checkpoint" => Mode::Checkpoint,
        "stateless" => Mode::Stateless,
        "replay" => Mode::Replay,
        other => panic!("mode {other}"),
    };
    let default_mode = arguments.word("mode").map_or(Mode::Restart, |text| mode(&text));
    // `modes=(A,replay,B,restart)`, `pin=(A,a1)`, `fresh=(B)`
    let pairs = |words: Vec<String>| -> BTreeMap<String, String> {
        words.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
    };
    let (modes, pins) = (pairs(arguments.words("modes")), pairs(arguments.words("pin")));
    let wanted = |words: Vec<String>, required: bool| {
        pairs(words).into_iter().filter_map(move |(role, label)| {
            Some((image.role(&role)?, LabelConstraint { label: label.replace('.', "="), required }))
        })
    };
    // `place=(A,gpu)`, `prefer=(B,zone.a)`
    let labels = wanted(arguments.words("place"), true).chain(wanted(arguments.words("prefer"), false)).collect();
    let placement = Placement { spread: arguments.word("spread"), labels };
    let fresh = arguments.words("fresh");
    let command = if arguments.flag("no-command") { Vec::new() } else { vec!["worker".to_owned()] };
    let words = usize::try_from(arguments.number("words").unwrap_or(0)).expect("a small number");
    let roles = image.roles.iter().map(|name| RoleSpec {
        mode: modes.get(name).map_or(default_mode, |text| mode(text)),
        command: command.iter().cloned().chain(vec!["argument".to_owned(); words]).collect(),
        environment: BTreeMap::new(),
        agent: pins.get(name).cloned().map(AgentId),
        stall_timeout_ms: None,
        fresh_at_borders: fresh.contains(name),
        process: ProcessSpec::default(),
    });
    let mut roles: Vec<RoleSpec> = roles.collect();
    if arguments.flag("one-role-less") {
        roles.pop();
    }
    SessionSpec {
        retention: match arguments.word("retention").as_deref() {
            None | Some("retained") => Retention::Retained,
            Some("volatile") => Retention::Volatile,
            Some("durable") => Retention::Durable,
            Some(other) => panic!("retention {other}"),
        },
        roles,
        budget: RestartBudget {
            max_restarts: arguments.number("restarts").map_or(5, |number| u32::try_from(number).expect("small")),
            window_ms: arguments.number("window").unwrap_or(60_000),
            widen: arguments.flag("widen"),
            backoff: (!arguments.flag("of-old")).then_some(Backoff { initial_ms: 100, max_ms: 10_000 }),
        },
        folder: "/srv".to_owned(),
        checkpoint_every: 1,
        lost_after_ms: 10_000,
        sizes: Sizes::default(),
        rules: Rules::default(),
        strategy: match arguments.word("strategy").as_deref() {
            None => Strategy::Protocol,
            Some("one-for-one") => Strategy::OneForOne,
            Some("rest-for-one") => Strategy::RestForOne,
            Some("all-for-one") => Strategy::AllForOne,
            Some(other) => panic!("strategy {other}"),
        },
        placement,
        max_rollback: None,
    }
}
