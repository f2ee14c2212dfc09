//! Seals: how an agent knows that a message, or an answer to one, is from another agent of the session.
//!
//! Any peer that reaches an agent's port can write to its channels, so both carry a MAC: BLAKE3 over every other
//! field, keyed with the session's secret, which only the session's agents have, from their orders. The secret itself does
//! not travel between them: who listens at an address that an agent once had learns nothing by what is sent there.
//!
//! A seal may be seen and sent again. That does no harm: a message counts once for its incarnation and index, and an answer
//! says no more than it did.

use blake3::Hasher;
use rekindle_net::secret::same;
use rekindle_proto::v1;
use rekindle_statemachine::ids::SessionSecret;

/// Sets and checks the seals of one session. One from before there were secrets has none: its messages are believed as
/// they come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seals(Option<SessionSecret>);

/// What is sealed.
pub(crate) trait Sealed {
    /// Every field but the seal, in a way that no other content has.
    fn content(&self, content: &mut Content);
    fn seal(&self) -> &[u8];
    fn seal_mut(&mut self) -> &mut Vec<u8>;
}

/// What a seal is made of.
pub(crate) struct Content(Hasher);

impl Content {
    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }
}

impl Seals {
    pub(crate) fn new(secret: Option<SessionSecret>) -> Self {
        Seals(secret)
    }

    pub(crate) fn set<T: Sealed>(self, value: &mut T) {
        if let Some(secret) = self.0 {
            *value.seal_mut() = seal(&secret, value).to_vec();
        }
    }

    /// Whether an agent of the session wrote it.
    pub(crate) fn hold<T: Sealed>(self, value: &T) -> bool {
        self.0.is_none_or(|secret| same(&seal(&secret, value), value.seal()))
    }
}

fn seal<T: Sealed>(secret: &SessionSecret, value: &T) -> [u8; 32] {
    let mut content = Content(Hasher::new_keyed(secret.key()));
    value.content(&mut content);
    content.0.finalize().into()
}

impl Sealed for v1::Envelope {
    fn content(&self, content: &mut Content) {
        let v1::Envelope { session, from, to, incarnation, index, label, payload, generation, border, seal: _ } = self;
        content.bytes(b"message");
        content.bytes(session.as_bytes());
        for number in [*generation, (*from).into(), (*to).into(), *incarnation, *index, *border] {
            content.number(number);
        }
        content.bytes(label.as_bytes());
        content.bytes(payload);
    }

    fn seal(&self) -> &[u8] {
        &self.seal
    }

    fn seal_mut(&mut self) -> &mut Vec<u8> {
        &mut self.seal
    }
}

impl Sealed for v1::Acknowledgement {
    fn content(&self, content: &mut Content) {
        let v1::Acknowledgement { session, from, to, held, again, unknown, incarnation, generation, receiver, seal: _ } =
            self;
        content.bytes(b"answer");
        content.bytes(session.as_bytes());
        let flags = [u64::from(*again), u64::from(*unknown), *receiver];
        for number in [*generation, (*from).into(), (*to).into(), *incarnation, *held].into_iter().chain(flags) {
            content.number(number);
        }
    }

    fn seal(&self) -> &[u8] {
        &self.seal
    }

    fn seal_mut(&mut self) -> &mut Vec<u8> {
        &mut self.seal
    }
}

impl Sealed for v1::HandOverRequest {
    fn content(&self, content: &mut Content) {
        let v1::HandOverRequest { session, generation, role, incarnation, seal: _ } = self;
        content.bytes(b"hand over");
        content.bytes(session.as_bytes());
        for number in [*generation, (*role).into(), *incarnation] {
            content.number(number);
        }
    }

    fn seal(&self) -> &[u8] {
        &self.seal
    }

    fn seal_mut(&mut self) -> &mut Vec<u8> {
        &mut self.seal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seals(byte: u8) -> Seals {
        Seals::new(Some(SessionSecret::new([byte; 32])))
    }

    /// Sealed as it is, it holds; changed in any way after that, under another secret, or without a seal, it does not.
    fn check<T: Sealed + Clone>(value: &T, changes: &[fn(&mut T)]) {
        let mut sealed = value.clone();
        assert!(!seals(1).hold(&sealed), "there is no seal");
        seals(1).set(&mut sealed);
        assert!(seals(1).hold(&sealed));
        assert!(!seals(2).hold(&sealed), "of another session");
        assert!(Seals::new(None).hold(&sealed));
        for (number, change) in changes.iter().enumerate() {
            let mut forged = sealed.clone();
            change(&mut forged);
            assert!(!seals(1).hold(&forged), "change {number} is not noticed");
        }
    }

    #[test]
    fn a_message_is_sealed_as_a_whole() {
        let message = v1::Envelope { label: "ab".into(), payload: "c".into(), ..Default::default() };
        check(
            &message,
            &[
                |message| message.session.push('x'),
                |message| message.generation += 1,
                |message| message.from += 1,
                |message| message.to += 1,
                |message| message.incarnation += 1,
                |message| message.index += 1,
                |message| message.payload = "c ".into(),
                |message| (message.label, message.payload) = ("a".into(), "bc".into()),
                |message| message.seal.truncate(31),
            ],
        );
    }

    #[test]
    fn an_answer_is_sealed_as_a_whole() {
        check(
            &v1::Acknowledgement::default(),
            &[
                |answer| answer.session.push('x'),
                |answer| answer.generation += 1,
                |answer| answer.from += 1,
                |answer| answer.to += 1,
                |answer| answer.incarnation += 1,
                |answer| answer.held += 1,
                |answer| answer.again = true,
                |answer| answer.unknown = true,
            ],
        );
    }
}
