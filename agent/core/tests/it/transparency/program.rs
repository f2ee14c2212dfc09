//! Programs whose executions differ.

use std::sync::Arc;

use rekindle_model::revision::{Policy, RevisionSpec};

use crate::world::spec_of;

/// Longer than any run, unless a request waits for a claim that never comes.
pub(super) const CLAIM_TIMEOUT_MS: u64 = 600_000;

/// Exceeds the numbers of all other actions.
const FIRST_CLEANUP: usize = 1_000;

pub(super) const SOLO: &str = "global protocol Solo(role a, role log) { stop() from a to log; }";
pub(super) const EXCHANGE: &str = "global protocol Exchange(role a, role b) {
  rec Next { choice at a { go(int) from a to b; back(int) from b to a; continue Next; } or { stop() from a to b; } }
}";
pub(super) const POOL: &str = "global protocol Pool(role a, role w[N]) {
  par i in w {
    rec Next { choice at a { go(int) from a to w[i]; back(int) from w[i] to a; continue Next; } or { stop() from a to w[i]; } }
  }
}";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A step with a compensation.
    Book,
    /// An idempotent step without one.
    Mail,
    /// A step that is not idempotent, and has a lookup.
    Charge,
    /// A read-only step. Each run has another result, which is an argument of the task's next effect.
    Read,
    Timer,
    Question,
    /// The task's next effect hands out the token, and the task waits for the call at its end.
    Callback,
    Child,
    Publish,
    /// A wait for a signal that is bound to no question. Only random programs have it.
    Signal,
}

impl Kind {
    pub(super) const SEARCHED: [Kind; 9] = [
        Kind::Book,
        Kind::Mail,
        Kind::Charge,
        Kind::Read,
        Kind::Timer,
        Kind::Question,
        Kind::Callback,
        Kind::Child,
        Kind::Publish,
    ];
    pub(super) const STEPS: [Kind; 4] = [Kind::Book, Kind::Mail, Kind::Charge, Kind::Read];

    pub(super) fn is_irreversible(self) -> bool {
        matches!(self, Kind::Mail | Kind::Charge | Kind::Child)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Action {
    pub(super) kind: Kind,
    /// Only actions of the same block share a number.
    pub(super) number: usize,
    pub(super) is_changed: bool,
    pub(super) trouble: Option<Trouble>,
}

/// How a step fails. The first three affect only the first attempt that the outside world sees, which is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// It raises an error without acting.
    Flaky,
    /// It acts, and raises an error.
    Reset,
    /// It acts, and times out.
    Slow,
    /// It acts and times out whenever the role runs it, and the role continues without it.
    Lost,
    /// As `Lost`, but the worker then reports a late success.
    Late,
    /// Its first run acts and loses the reply. The role itself then makes an equal call, under another key of its journal.
    Unanswered,
}

impl Trouble {
    pub(super) const ALL: [Trouble; 5] = [Trouble::Flaky, Trouble::Reset, Trouble::Slow, Trouble::Lost, Trouble::Late];
}

impl Action {
    pub(super) fn new(kind: Kind, number: usize) -> Self {
        Action { kind, number, is_changed: false, trouble: None }
    }

    /// The step with which a stopped role cleans up.
    pub(super) fn cleanup(role: usize) -> Self {
        Action::new(Kind::Mail, FIRST_CLEANUP + role)
    }

    pub(super) fn is_cleanup(self) -> bool {
        self.number >= FIRST_CLEANUP
    }

    pub(super) fn with(self, trouble: Trouble) -> Self {
        // A program that retries after an error asks for a second effect, unless the step is idempotent.
        let trouble = if trouble == Trouble::Reset && !self.is_idempotent() { Trouble::Slow } else { trouble };
        Action { trouble: Kind::STEPS.contains(&self.kind).then_some(trouble), ..self }
    }

    pub(super) fn is_given_up(self) -> bool {
        matches!(self.trouble, Some(Trouble::Lost | Trouble::Late))
    }

    pub(super) fn argument(self) -> usize {
        self.number + 200 * usize::from(self.is_changed)
    }

    pub(super) fn duration_ms(self) -> u64 {
        150 + self.argument() as u64
    }

    /// Every third booking has a lookup instead.
    pub(super) fn is_idempotent(self) -> bool {
        self.kind != Kind::Charge && (self.kind != Kind::Book || self.number % 3 != 2)
    }
}

/// The actions of each concurrent task.
pub(super) type Block = Vec<Vec<Action>>;

/// How an execution differs from the program's text. A number selects the actions whose own is equal modulo 3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Variation {
    #[default]
    Same,
    Reversed,
    Changed(usize),
    Dropped(usize),
    /// The two members of a pool swap their work.
    Reassigned,
    /// A block runs at a later place of the script.
    Postponed,
}

impl Variation {
    pub(super) const OF_ACTIONS: [Variation; 8] = [
        Variation::Same,
        Variation::Reversed,
        Variation::Changed(0),
        Variation::Dropped(1),
        Variation::Changed(1),
        Variation::Changed(2),
        Variation::Dropped(0),
        Variation::Dropped(2),
    ];

    pub(super) fn apply(self, block: &Block) -> Block {
        let mut block = block.clone();
        for task in &mut block {
            match self {
                Variation::Same | Variation::Reassigned | Variation::Postponed => {}
                Variation::Reversed => task.reverse(),
                Variation::Changed(number) => task.iter_mut().for_each(|it| it.is_changed = it.number % 3 == number),
                Variation::Dropped(number) => task.retain(|it| it.number % 3 != number),
            }
        }
        block
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    /// A nondeterministic role takes the variation of its execution. A deterministic one has that of its last message.
    Choose,
    Checkpoint,
    /// Runs the block with this index.
    Act(usize),
    /// Runs the first block, or the second under [`Variation::Reassigned`].
    Share(usize, usize),
    /// Runs the block, unless it is postponed.
    Early(usize),
    /// Runs the block if it is postponed.
    Late(usize),
    /// The receiver and the label.
    Send(&'static str, &'static str),
    Receive(&'static str),
}

/// The revision that reports discrepancies, and the one that pauses.
pub(super) type Specs = [Arc<RevisionSpec>; 2];

pub(super) struct Program {
    pub(super) specs: Specs,
    pub(super) scripts: Vec<Vec<Stage>>,
    pub(super) blocks: Vec<Block>,
}

pub(super) fn specs(protocol: &str, sizes: &[(&str, u16)], nondeterministic: &[&str]) -> Specs {
    let spec = RevisionSpec {
        policies: nondeterministic.iter().map(|name| ((*name).to_owned(), Policy::Checkpoint)).collect(),
        claim_timeout_ms: Some(CLAIM_TIMEOUT_MS),
        max_restarts: 100,
        ..spec_of(protocol, sizes, &["log"])
    }
    .with_recovery_tables();
    [false, true].map(|pauses_on_orphan| Arc::new(RevisionSpec { pauses_on_orphan, ..spec.clone() }))
}
