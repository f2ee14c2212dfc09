//! Decides which session id a role sees in a forked session: the original's while it replays the original's events, and then its own.

use crate::frames::{Borrowed, FromAgent, Start};

#[derive(Default)]
pub(crate) struct Lineage {
    pub(crate) answers: usize,
    /// For each original, the number of sends to its `peer`.
    sends: Vec<usize>,
}

impl Lineage {
    pub(crate) fn session<'a>(&self, start: &'a Start) -> &'a str {
        self.original(start).unwrap_or(&start.session)
    }

    pub(super) fn original<'a>(&self, start: &'a Start) -> Option<&'a String> {
        let sends = self.sends.iter().copied().chain(std::iter::repeat(0));
        let mut originals = originals(start).iter().zip(sends);
        let (original, _) = originals.find(|(it, sends)| (self.answers, *sends) < (it.answers, it.sends))?;
        Some(&original.session)
    }

    pub(crate) fn note_frame(&mut self, frame: &FromAgent) {
        self.answers += usize::from(frame.is_answer());
    }

    pub(crate) fn note_send(&mut self, start: &Start, to: &str) {
        self.sends.resize(originals(start).len(), 0);
        for (sends, original) in self.sends.iter_mut().zip(originals(start)) {
            *sends += usize::from(reaches(to, &original.peer));
        }
    }

    /// The session in the URL of the callback with this key, and the text from which its token derives.
    pub(crate) fn callback(&self, start: &Start, key: &str) -> (String, String) {
        let fork = start.ledger.fork.as_ref();
        let renewal = start.ledger.callbacks.get(key);
        let owner =
            fork.and_then(|fork| fork.callbacks.get(key)).or(self.original(start).filter(|_| renewal.is_none()));
        let execution = renewal.or(fork.filter(|_| owner.is_none()).map(|fork| &fork.execution));
        let purpose = execution.map_or_else(|| key.to_owned(), |execution| format!("{key}@{execution}"));
        (owner.unwrap_or(&start.session).clone(), purpose)
    }
}

fn originals(start: &Start) -> &[Borrowed] {
    start.ledger.fork.as_ref().map_or(&[], |fork| &fork.originals)
}

/// Whether a send to `W`, `W[*]`, `W[2]` or `W[2..5]` reaches this role.
pub(crate) fn reaches(to: &str, peer: &str) -> bool {
    let [(family, members), (its_family, index)] =
        [to, peer].map(|name| name.trim_end_matches(']').split_once('[').unwrap_or((name, "*")));
    let (first, last) = members.split_once("..").unwrap_or((members, members));
    let [first, index, last] = [first, index, last].map(|number| number.parse::<usize>().ok());
    family == its_family && (members == "*" || (first..=last).contains(&index))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_send_reaches_the_members_that_it_names() {
        let receivers = ["w", "w[*]", "w[10]", "w[2..10]", "w[1]", "w[2..9]", "v[10]"];
        assert_eq!(receivers.map(|to| super::reaches(to, "w[10]")), [true, true, true, true, false, false, false]);
    }
}
