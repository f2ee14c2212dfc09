//! The MACs by which an agent verifies that a message or an acknowledgement comes from another agent of the session.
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

/// Sets and verifies the MACs of one session. A session that predates session secrets has no key, and its messages are
/// accepted unverified.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MacKey(Option<SessionSecret>);

/// A message that carries a MAC.
pub(crate) trait Authenticated {
    /// Every field but the seal, in a way that no other content has.
    fn content(&self, content: &mut MacInput);
    fn mac(&self) -> &[u8];
    fn mac_mut(&mut self) -> &mut Vec<u8>;
}

/// The input of a MAC.
pub(crate) struct MacInput(Hasher);

impl MacInput {
    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.update(bytes);
    }
}

impl MacKey {
    pub(crate) fn new(secret: Option<SessionSecret>) -> Self {
        MacKey(secret)
    }

    pub(crate) fn sign<T: Authenticated>(self, value: &mut T) {
        if let Some(secret) = self.0 {
            *value.mac_mut() = mac(&secret, value).to_vec();
        }
    }

    /// Whether an agent of the session wrote the value.
    pub(crate) fn verify<T: Authenticated>(self, value: &T) -> bool {
        self.0.is_none_or(|secret| same(&mac(&secret, value), value.mac()))
    }
}

fn mac<T: Authenticated>(secret: &SessionSecret, value: &T) -> [u8; 32] {
    let mut content = MacInput(Hasher::new_keyed(secret.key()));
    value.content(&mut content);
    content.0.finalize().into()
}

/// Every message has its MAC in the field `seal`.
macro_rules! mac_in_seal {
    () => {
        fn mac(&self) -> &[u8] {
            &self.seal
        }

        fn mac_mut(&mut self) -> &mut Vec<u8> {
            &mut self.seal
        }
    };
}

impl Authenticated for v1::Envelope {
    fn content(&self, content: &mut MacInput) {
        let v1::Envelope { session, from, to, incarnation, index, label, payload, generation, border, seal: _ } = self;
        content.bytes(b"message");
        content.bytes(session.as_bytes());
        for number in [*generation, (*from).into(), (*to).into(), *incarnation, *index, *border] {
            content.number(number);
        }
        content.bytes(label.as_bytes());
        content.bytes(payload);
    }

    mac_in_seal!();
}

impl Authenticated for v1::Acknowledgement {
    fn content(&self, content: &mut MacInput) {
        let v1::Acknowledgement { session, from, to, held, again, unknown, incarnation, generation, receiver, seal: _ } =
            self;
        content.bytes(b"answer");
        content.bytes(session.as_bytes());
        let flags = [u64::from(*again), u64::from(*unknown), *receiver];
        for number in [*generation, (*from).into(), (*to).into(), *incarnation, *held].into_iter().chain(flags) {
            content.number(number);
        }
    }

    mac_in_seal!();
}

impl Authenticated for v1::HandOverRequest {
    fn content(&self, content: &mut MacInput) {
        let v1::HandOverRequest { session, generation, role, incarnation, seal: _ } = self;
        content.bytes(b"hand over");
        content.bytes(session.as_bytes());
        for number in [*generation, (*role).into(), *incarnation] {
            content.number(number);
        }
    }

    mac_in_seal!();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mac_key(byte: u8) -> MacKey {
        MacKey::new(Some(SessionSecret::new([byte; 32])))
    }

    /// Sealed as it is, it holds; changed in any way after that, under another secret, or without a seal, it does not.
    fn check<T: Authenticated + Clone>(value: &T, changes: &[fn(&mut T)]) {
        let mut signed = value.clone();
        assert!(!mac_key(1).verify(&signed), "there is no seal");
        mac_key(1).sign(&mut signed);
        assert!(mac_key(1).verify(&signed));
        assert!(!mac_key(2).verify(&signed), "of another session");
        assert!(MacKey::new(None).verify(&signed));
        for (number, change) in changes.iter().enumerate() {
            let mut forged = signed.clone();
            change(&mut forged);
            assert!(!mac_key(1).verify(&forged), "change {number} is not noticed");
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
