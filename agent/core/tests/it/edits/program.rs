//! The programs of the search. Each makes its calls, sleeps until it is evicted, and ships.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    /// Idempotent, so it records no start.
    Charge(u64),
    /// Records its start, and has a lookup.
    Mail,
    Ship,
}

impl Call {
    pub(super) fn name(self) -> &'static str {
        match self {
            Call::Charge(_) => "charge",
            Call::Mail => "mail",
            Call::Ship => "ship",
        }
    }

    pub(super) fn argument(self) -> u64 {
        if let Call::Charge(amount) = self { amount } else { 0 }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) calls: Vec<Call>,
    pub(super) is_concurrent: bool,
}

impl Program {
    /// Every program of up to so many calls.
    pub(super) fn all(length: usize) -> Vec<Program> {
        let mut sequences = vec![Vec::new()];
        let mut next = 0;
        while let Some(calls) = sequences.get(next).filter(|it| it.len() < length).cloned() {
            sequences.extend([Call::Charge(1), Call::Charge(2), Call::Mail].map(|call| [&calls[..], &[call]].concat()));
            next += 1;
        }
        let shapes =
            |calls: &Vec<Call>| [false, true].map(|is_concurrent| Program { calls: calls.clone(), is_concurrent });
        sequences.iter().flat_map(shapes).filter(|it| !it.is_concurrent || it.calls.len() > 1).collect()
    }

    /// The two amounts are interchangeable, so an old program need not begin with the second.
    pub(super) fn is_canonical(&self) -> bool {
        self.calls.iter().find(|it| matches!(it, Call::Charge(_))) != Some(&Call::Charge(2))
    }

    pub(super) fn count(&self, call: Call) -> usize {
        self.calls.iter().chain([&Call::Ship]).filter(|it| **it == call).count()
    }

    pub(super) fn includes(&self, other: &Program) -> bool {
        other.calls.iter().all(|call| other.count(*call) <= self.count(*call))
    }
}

/// What the new code changes besides its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Plain,
    /// It keeps the old calls behind `patched`.
    Patched,
    /// Both versions pass a timestamp, and the new one lists it in `varies`.
    Varies,
    /// Its arguments gain a field with a default.
    AddedField,
    /// It has the other `on_change`.
    OtherSetting,
    /// It has a task that polls, so it is never blocked.
    Polling,
    /// Neither version declares its arguments.
    Opaque,
    /// Its SDK follows a forecast without comparing the arguments.
    Careless,
}

#[derive(Clone, Debug)]
pub(super) struct Release {
    pub(super) old: Program,
    pub(super) new: Program,
    pub(super) edit: Edit,
    /// The old code has `on_change="pause"`.
    pub(super) pauses: bool,
}
