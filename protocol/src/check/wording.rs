//! Words the errors that several protocol checks share: a role never finishes, a role starves, or a check exceeds its bound.

use std::collections::BTreeSet;

use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::global::{Global, MessageId, Role};
use crate::local::{Act, ActKind, Move};
use crate::program::Program;

/// Maximum number of messages that a finding names.
const MAX_NAMED_MESSAGES: usize = 20;

/// Formats findings about one protocol.
#[derive(Clone, Copy)]
pub(super) struct FindingFormatter<'a> {
    pub(super) program: &'a Program,
    pub(super) global: &'a Global,
}

impl<'a> FindingFormatter<'a> {
    pub(super) fn role(self, role: Role) -> &'a str {
        self.global.role_name(role)
    }

    /// The span to report for a role whose next interactions are `numbers`: the first of them, or its declaration if it
    /// is done.
    pub(super) fn place(self, role: Role, numbers: &[u32]) -> Span {
        match numbers.first() {
            Some(&number) => self.global.interaction(number).span,
            None => self.global.roles[usize::from(role)].span,
        }
    }

    /// Describes a role's next events, as in "waits for `a()`, `b()` from `A`" or "sends `a()`".
    pub(super) fn next<'m>(self, moves: impl IntoIterator<Item = &'m Move>) -> String {
        // Group receives by peer.
        let mut said: Vec<(ActKind, Role, BTreeSet<MessageId>)> = Vec::new();
        for step in moves {
            let Act { kind, peer, message } = step.act;
            let same = |(known, from, _): &(ActKind, Role, BTreeSet<MessageId>)| {
                *known == kind && (kind == ActKind::Send || *from == peer)
            };
            let place = said.iter().position(same).unwrap_or_else(|| {
                said.push((kind, peer, BTreeSet::new()));
                said.len() - 1
            });
            if message != MessageId::NONE {
                said[place].2.insert(message);
            }
        }
        let texts: Vec<String> = said
            .iter()
            .map(|(kind, peer, messages)| {
                let texts = messages
                    .iter()
                    .take(MAX_NAMED_MESSAGES)
                    .map(|message| self.program.message_text(self.global, *message));
                let mut texts: Vec<String> = texts.map(|text| format!("`{text}`")).collect();
                if messages.len() > MAX_NAMED_MESSAGES {
                    texts.push(format!("{} more", messages.len() - MAX_NAMED_MESSAGES));
                }
                self.acts(*kind, *peer, &texts.join(", "))
            })
            .collect();
        if texts.is_empty() { "is done".to_owned() } else { texts.join(" or ") }
    }

    fn acts(self, kind: ActKind, peer: Role, messages: &str) -> String {
        let peer = self.role(peer);
        match kind {
            ActKind::Send => format!("sends {messages}"),
            ActKind::Receive => format!("waits for {messages} from `{peer}`"),
            ActKind::Detect => format!("waits for the crash of `{peer}`"),
            ActKind::Request => format!("connects to `{peer}`"),
            ActKind::Accept => format!("waits for a connection from `{peer}`"),
            ActKind::Disconnect => format!("disconnects from `{peer}`"),
            ActKind::WrapClient | ActKind::WrapServer => format!("wraps its connection to `{peer}`"),
            ActKind::Crash => "crashes".to_owned(),
        }
    }

    /// The finding for a role that is unfinished in a terminal configuration.
    pub(super) fn unfinished(self, role: Role, place: Span, next: &str) -> Diagnostic {
        let role = self.role(role);
        Diagnostic::new(Code::UnfinishedRole, place, format!("`{role}` may never finish"))
            .label(format!("`{role}` {next}, and no further event is possible"))
            .hint(format!("inform `{role}` in every branch"))
    }

    /// The finding for a role that never finishes while others run forever, with fair choices or in the worst case.
    pub(super) fn starving(self, role: Role, place: Span, next: &str, fair: bool) -> Diagnostic {
        let role = self.role(role);
        Diagnostic::new(Code::RoleProgress, place, format!("`{role}` may never get a turn again"))
            .label(format!("`{role}` {next}, and the others may loop forever without it"))
            .hint(if fair {
                format!("let `{role}` take part in every loop that is never left")
            } else {
                format!(
                    "send `{role}` a message in every round of the loop, or check with `--fair` if choices are fair"
                )
            })
    }

    /// The finding for a check that would exceed its bound.
    pub(super) fn not_proved(self, what: &str) -> Diagnostic {
        let name = self.program.names.text(self.global.name);
        Diagnostic::new(Code::NotProved, self.global.span, format!("not proved: `{name}` has {what}"))
            .hint("split the protocol into several, or put some of its choices in sequence")
    }
}
