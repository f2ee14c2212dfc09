//! Script directives that map to a single command.

use rekindle_legacy::Command as LegacyCommand;
use rekindle_legacy::command::waiting::{Blocked, Limit, WaitReason};
use rekindle_legacy::command::{AgentReport, ExternalMessage, FailureCause, Hold, ResumeFrom, Version, Warning};
use rekindle_legacy::saved::SavedState;
use rekindle_model::cluster::access::{Access, Permission, TokenDigest};
use rekindle_model::cluster::leases::Duty;
use rekindle_model::cluster::traits::{AgentProfile, namespace_label};
use rekindle_model::ids::{AgentId, Generation, Incarnation, ProtocolId, RequestId, SessionSecret, StoreId, TokenName};
use rekindle_model::import::image::protocol_id;
use rekindle_model::values::checkpoint_files::{Blob, BlobName, Content};
use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_protocol::recovery::table::{Policy, RecoveryTable, recovery_table};
use rekindle_state::entry::EntryCommand;

use super::{Script, events};
use crate::arguments::{Arguments, cause, spec};
use crate::legacy::images::{history, image};

impl Script {
    #[expect(clippy::too_many_lines, reason = "one flat match")]
    pub(super) fn entry(&mut self, directive: &str, input: &str, arguments: &mut Arguments<'_>) -> String {
        self.fixture.time = arguments.number("time").unwrap_or(self.fixture.time + 10);
        let request = arguments.number("request");
        let request = request.map(|number| RequestId([u8::try_from(number).expect("a small number"); 16]));
        let repeat = arguments.number("times").unwrap_or(1);
        let command = match directive {
            "protocol" => {
                let image = image(&arguments.word("name").expect("name="), events(input));
                self.protocols.insert(image.name.clone(), image.clone());
                EntryCommand::Legacy(LegacyCommand::RegisterProtocol { image })
            }
            "start" => self.start(arguments),
            "cancel" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                EntryCommand::Legacy(LegacyCommand::CancelSession { session, generation })
            }
            "register" => {
                let (agent, instance) = (arguments.agent(), arguments.instance());
                let address = arguments.word("port").map_or(format!("{agent}:1"), |port| format!("{agent}:{port}"));
                let store = arguments.number("disk").map_or(StoreId::NONE, StoreId);
                // `labels=(gpu,zone.a)`
                let labels = arguments.words("labels").into_iter().map(|label| label.replace('.', "="));
                let labels = labels.chain(arguments.words("namespaces").iter().map(|it| namespace_label(it))).collect();
                let capacity = arguments.number("capacity").map(|number| u32::try_from(number).expect("small"));
                EntryCommand::RegisterAgent {
                    agent,
                    instance,
                    address,
                    store,
                    traits: AgentProfile { labels, capacity },
                }
            }
            "lost" => EntryCommand::LoseAgent { agent: arguments.agent() },
            "cordon" => EntryCommand::CordonAgent { agent: arguments.agent(), duty: Duty::Cordoned },
            "uncordon" => EntryCommand::CordonAgent { agent: arguments.agent(), duty: Duty::Open },
            "drain" => EntryCommand::CordonAgent { agent: arguments.agent(), duty: Duty::Draining },
            "lease" => EntryCommand::SetLease { ttl_ms: arguments.number("ttl").expect("ttl=") },
            "pause" => EntryCommand::Legacy(LegacyCommand::PauseSession {
                session: arguments.session(),
                reason: arguments.word("reason").unwrap_or_default(),
            }),
            "resume" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                let from = match arguments.word("role").map(|role| self.role(&session, &role)) {
                    Some(role) => ResumeFrom::StableOf(role),
                    None if arguments.flag("stable") => ResumeFrom::Stable,
                    None => ResumeFrom::Line,
                };
                EntryCommand::Legacy(LegacyCommand::ResumeSession { session, generation, from })
            }
            "say" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                let role = self.role(&session, &arguments.word("role").expect("role="));
                let to = self.role(&session, &arguments.word("to").expect("to="));
                let (label, payload) = (arguments.word("label").expect("label="), b"null".to_vec());
                let signal = ExternalMessage { to, label, payload };
                match arguments.number("after") {
                    Some(after) => {
                        EntryCommand::Legacy(LegacyCommand::Answer { session, generation, role, signal, after })
                    }
                    None => EntryCommand::Legacy(LegacyCommand::SendSignal { session, generation, role, signal }),
                }
            }
            "save" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                let role = arguments.word("role").map(|role| self.role(&session, &role));
                let border = arguments.number("border").expect("border=");
                EntryCommand::Legacy(LegacyCommand::SaveSession { session, generation, border, role })
            }
            "restart" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                let role = self.role(&session, &arguments.word("role").expect("role="));
                EntryCommand::Legacy(LegacyCommand::RestartRole { session, generation, role })
            }
            "move" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                let role = self.role(&session, &arguments.word("role").expect("role="));
                EntryCommand::Legacy(LegacyCommand::MoveRole {
                    session,
                    generation,
                    role,
                    to: arguments.word("to").map(AgentId),
                })
            }
            "delete" => {
                let (session, generation) = (arguments.session(), arguments.generation());
                EntryCommand::Legacy(LegacyCommand::DeleteSession { session, generation })
            }
            "delete-protocol" => {
                let name = arguments.word("name").expect("name=");
                let protocol = self.protocols.get(&name).map_or_else(|| ProtocolId(name), protocol_id);
                EntryCommand::Legacy(LegacyCommand::DeleteProtocol { protocol })
            }
            "token" => {
                let right = match arguments.word("right").expect("right=").as_str() {
                    "read" => Permission::Read,
                    "operate" => Permission::Operate,
                    "admin" => Permission::Admin,
                    other => panic!("no right `{other}`"),
                };
                let sessions = arguments.word("sessions").unwrap_or_default();
                let access = Access { sessions, ..Access::unlimited(right) };
                let token = TokenName(arguments.word("name").expect("name="));
                EntryCommand::CreateToken { token, digest: TokenDigest([7; 32]), access }
            }
            "revoke" => EntryCommand::RevokeToken { token: TokenName(arguments.word("name").expect("name=")) },
            "relieve" => {
                let (session, generation, agent) = (arguments.session(), arguments.generation(), arguments.agent());
                let current = self.fixture.session(&session.0).revision;
                let revision = arguments.number("revision").unwrap_or(current);
                EntryCommand::Legacy(LegacyCommand::RelieveAgent { session, generation, agent, revision })
            }
            "know" => {
                let token = TokenDigest([u8::try_from(arguments.number("token").expect("token=")).expect("small"); 32]);
                EntryCommand::RecordAgentToken { agent: arguments.agent(), instance: arguments.instance(), token }
            }
            "expire" => EntryCommand::ExpireAgent { agent: arguments.agent(), instance: arguments.instance() },
            _ => self.report(directive, arguments),
        };
        (0..repeat).map(|_| self.apply(command.clone(), request)).collect()
    }

    #[allow(clippy::too_many_lines, reason = "one flat list of directives")]
    pub(super) fn report(&mut self, directive: &str, arguments: &mut Arguments<'_>) -> EntryCommand {
        let session = arguments.session();
        let role = self.role(&session, &arguments.word("role").expect("role="));
        let incarnation = if directive == "let-go" { Incarnation(0) } else { arguments.incarnation() };
        let known = self.fixture.machine.state().deployments.session(&session);
        let current = known.map_or((Generation(0), 0), |known| (known.generation, known.revision));
        let generation = arguments.number("generation").map_or(current.0, Generation);
        let revision = arguments.number("revision").unwrap_or(current.1);
        match directive {
            "report-failure" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportFailure {
                session,
                generation,
                role,
                incarnation,
                kind: match arguments.word("kind").as_deref() {
                    None | Some("worker") => FailureKind::Worker,
                    Some("supervisor") => FailureKind::Supervisor,
                    Some(other) => panic!("kind {other}"),
                },
                cause: cause(arguments),
                history: history(arguments.position()),
                age_ms: arguments.number("age").unwrap_or(0),
                stderr_tail: arguments.word("words").unwrap_or_default(),
            })),
            "report-position" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportPosition {
                session,
                generation,
                role,
                incarnation,
                recovery: arguments.recovery(),
                history: history(arguments.position()),
            })),
            "acknowledge" => {
                let (recovery, revision) = (arguments.recovery(), Some(revision));
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::AcknowledgeRestore {
                    session,
                    generation,
                    role,
                    incarnation,
                    recovery,
                    revision,
                }))
            }
            "finish" => {
                let fault = arguments.flag("badly").then_some(FailureCause::Signalled { signal: 11 });
                let history = history(arguments.position());
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::FinishRole {
                    session,
                    generation,
                    role,
                    incarnation,
                    history,
                    fault,
                }))
            }
            "let-go" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ConfirmRelease {
                session,
                generation,
                role,
                agent: arguments.agent(),
                revision,
            })),
            "leave" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::LeaveRole {
                session,
                generation,
                role,
                incarnation,
                history: history(arguments.position()),
            })),
            "warn" => {
                let (bytes, limit) = (arguments.number("bytes").expect("bytes="), 100);
                let warning = Warning::LargeCheckpoint { bytes, limit };
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::Warn {
                    session,
                    generation,
                    role,
                    incarnation,
                    warning,
                }))
            }
            "version" => {
                let digest = arguments.number("digest").expect("digest=");
                let version = Version { digest, since: arguments.number("since").expect("since=") };
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportVersion {
                    session,
                    generation,
                    role,
                    incarnation,
                    version,
                }))
            }
            "begin-step" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::BeginStep {
                session,
                generation,
                role,
                incarnation,
                number: arguments.number("number").expect("number="),
                key: arguments.word("key").expect("key="),
                position: arguments.position() as u64,
            })),
            "end-step" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::EndStep {
                session,
                generation,
                role,
                incarnation,
                key: arguments.word("key").expect("key="),
                result: arguments.word("result").expect("result=").into_bytes(),
                position: arguments.position() as u64,
            })),
            "give-out" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::EmitOutput {
                session,
                generation,
                role,
                incarnation,
                number: arguments.number("number").expect("number="),
                stands_from: arguments.number("from").expect("from="),
                data: arguments.word("data").expect("data=").into_bytes(),
            })),
            "cannot-start" => {
                let hold =
                    arguments.word("because").map(|words| Hold::CannotStart { message: words.replace('_', " ") });
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportHold {
                    session,
                    generation,
                    role,
                    incarnation,
                    hold,
                }))
            }
            "wait" => {
                let counts = |words: Vec<String>| -> Counts {
                    words
                        .chunks(2)
                        .map(|pair| (self.role(&session, &pair[0]), pair[1].parse().expect("a number")))
                        .collect()
                };
                let roles = |words: Vec<String>| -> Vec<RoleId> {
                    words.iter().map(|name| self.role(&session, name)).collect()
                };
                let (sent, received) = (counts(arguments.words("sent")), counts(arguments.words("received")));
                let on = match arguments.word("room") {
                    _ if arguments.flag("limit") => {
                        WaitReason::StableLine { limit: Limit::KeptBytes, peers: roles(arguments.words("from")) }
                    }
                    Some(to) => WaitReason::Capacity { to: self.role(&session, &to) },
                    None => WaitReason::Message { from: roles(arguments.words("from")) },
                };
                let blocked = Blocked { on, sent, received, full: roles(arguments.words("full")) };
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportBlocked {
                    session,
                    generation,
                    role,
                    incarnation,
                    blocked,
                    revision,
                }))
            }
            "request-checkpoints" => {
                let (stable, every) =
                    (arguments.number("stable").unwrap_or(0), arguments.number("every").expect("every="));
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::RequestCheckpoints {
                    session,
                    generation,
                    role,
                    incarnation,
                    stable,
                    every,
                }))
            }
            "question" => {
                let digest = [u8::try_from(arguments.number("digest").expect("digest=")).expect("a byte"); 32];
                let (position, sent) = (arguments.position() as u64, arguments.number("sent").unwrap_or(0));
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::RecordQuestion {
                    session,
                    generation,
                    role,
                    incarnation,
                    position,
                    sent,
                    digest,
                }))
            }
            "checkpoint-with-outputs" => {
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpointWithOutputs {
                    session,
                    generation,
                    role,
                    incarnation,
                    after: arguments.position() as u64,
                    steps: Vec::new(),
                    raised: Vec::new(),
                    data: vec![0].into(),
                    outputs: arguments.number("outputs").expect("outputs="),
                }))
            }
            "goes-on" => EntryCommand::Legacy(LegacyCommand::Report(AgentReport::ReportHold {
                session,
                generation,
                role,
                incarnation,
                hold: None,
            })),
            "checkpoint" => {
                let after = arguments.number("after").expect("after=");
                let steps = arguments.position() - usize::try_from(after).expect("a small position");
                let bytes = arguments.number("bytes").unwrap_or(1);
                let data = match arguments.number("blob") {
                    Some(number) => SavedState::Blob(Blob {
                        store: StoreId(1),
                        name: BlobName { incarnation, number, position: after + steps as u64 },
                        bytes,
                        hash: [0; 32],
                        content: Content::Json,
                    }),
                    None => vec![0; usize::try_from(bytes).expect("a small size")].into(),
                };
                EntryCommand::Legacy(LegacyCommand::Report(AgentReport::StoreCheckpoint {
                    session,
                    generation,
                    role,
                    incarnation,
                    after,
                    steps: vec![0; steps],
                    raised: Some(Vec::new()),
                    data,
                }))
            }
            other => panic!("no directive `{other}`"),
        }
    }

    pub(super) fn start(&mut self, arguments: &mut Arguments<'_>) -> EntryCommand {
        let session = arguments.session();
        let name = arguments.word("protocol").unwrap_or_else(|| "P".to_owned());
        let known = self.protocols.get(&name).cloned();
        let protocol = known.as_ref().map_or_else(|| ProtocolId(name), protocol_id);
        let image = known.unwrap_or(Image { name: String::new(), roles: Vec::new(), machines: Vec::new() });
        let spec = spec(arguments, &image);
        let modes = spec.roles.iter().map(|role| role.mode).collect();
        let mut table = recovery_table(&image, &Policy { retention: spec.retention, modes });
        if arguments.flag("wrong-table") {
            table = RecoveryTable { rows: Vec::new() };
        }
        let secret = Some(SessionSecret::new([7; 32]));
        let from = arguments.word("from").map(|other| self.fixture.session(&other).saved_roles().collect());
        let from = from.unwrap_or_default();
        EntryCommand::Legacy(LegacyCommand::StartSession {
            session,
            protocol,
            spec,
            table,
            generation: None,
            secret,
            from,
        })
    }
}
