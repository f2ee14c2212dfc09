//! The systems on which a session acts, and everything else that its workers and clients observe.

use std::collections::{BTreeMap, BTreeSet};

use super::program::{Action, Block, Kind, Variation};

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) role: usize,
    pub(super) action: Action,
    /// The call as a report shows it.
    pub(super) text: String,
    /// Its key in the role's journal, by which a rewind names it.
    pub(super) key: String,
    pub(super) token: Option<String>,
    /// The effects whose outcomes had reached the task.
    pub(super) after: Vec<usize>,
}

/// One run of a step or child. Its index in [`Outside::effects`] is its result.
#[derive(Debug)]
pub(super) struct Effect {
    pub(super) request: Request,
    /// The idempotency key, or the child's id.
    pub(super) key: String,
    pub(super) is_undone: bool,
    /// The value of [`Outside::changes`] when it happened.
    pub(super) time: usize,
    /// Its attempt has raised an error, so the promise counts it from its retry.
    pub(super) has_raised: bool,
}

/// The calls of one task that have led to a request. If that request is irreversible, later executions have to repeat them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Path {
    role: usize,
    block: usize,
    task: usize,
    actions: Vec<Action>,
    has_ended: bool,
}

impl Path {
    pub(super) fn new((role, block, task): (usize, usize, usize), actions: &[Action], has_ended: bool) -> Self {
        let shapes_effects =
            |it: &Action| !matches!(it.kind, Kind::Timer | Kind::Question | Kind::Publish | Kind::Signal);
        Path { role, block, task, actions: actions.iter().copied().filter(shapes_effects).collect(), has_ended }
    }
}

/// A role's causal past, which its messages carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Past {
    pub(super) variation: Variation,
    pub(super) effects: Vec<usize>,
    pub(super) paths: Vec<Path>,
}

/// A role's run as the role remembers it, which its checkpoints contain.
#[derive(Clone, Debug, Default)]
pub(super) struct Life {
    pub(super) stage: usize,
    pub(super) round: usize,
    pub(super) has_received: bool,
    pub(super) past: Past,
    pub(super) outcomes: Vec<(Request, usize)>,
    pub(super) answers: Vec<usize>,
    pub(super) signals: Vec<usize>,
    pub(super) wrong_answer: Option<String>,
    pub(super) published: Option<usize>,
    /// The effects to compensate with the keys of their steps, by the `order` of their outcomes.
    pub(super) compensations: BTreeMap<u64, (usize, String)>,
}

#[derive(Default)]
pub(super) struct Outside {
    pub(super) effects: Vec<Effect>,
    /// Counts effects and compensations.
    pub(super) changes: usize,
    /// Counts the actions that tasks have begun.
    pub(super) actions: usize,
    /// The effects that have a token, and whose call has not been accepted yet.
    pub(super) webhooks: Vec<usize>,
    /// The requests whose first attempts have failed.
    pub(super) failed: BTreeSet<String>,
    /// The workers report no facts about errors, and themselves decide lookups and the order of compensations.
    pub(super) speaks_protocol_2: bool,
    /// The keys of the attempts that have failed with an unclear error.
    pub(super) unclear: BTreeSet<String>,
    /// The keys of the attempts that have succeeded.
    pub(super) repeated: BTreeSet<String>,
    /// Frames carry indexes into these three lists in place of encoded values.
    pub(super) requests: Vec<Request>,
    pub(super) messages: Vec<Past>,
    pub(super) states: Vec<Life>,
    /// For each role, the state in which it last returned or was cancelled.
    pub(super) ends: BTreeMap<usize, usize>,
    /// The effects whose outcomes a role had when it began its cleanup.
    pub(super) known_to_cleanup: BTreeSet<usize>,
    /// Those of them that did not precede a call which the stop abandoned. They may be lost with its block.
    pub(super) beside_abandoned: BTreeSet<usize>,
    /// The number of outcomes that each role had at its last stop.
    pub(super) seen_before_stop: BTreeMap<usize, usize>,
    /// The roles that have reached the end of their scripts.
    pub(super) completed: BTreeSet<usize>,
    pub(super) executions: BTreeMap<usize, usize>,
    /// For each role, the last checkpoint that preceded an effect and depends on no other role.
    pub(super) chosen_rounds: BTreeMap<usize, usize>,
    /// When each block first began.
    pub(super) begun_at: BTreeMap<usize, u64>,
    pub(super) binding_paths: Vec<Path>,
    /// Whether an execution has left one of those paths. Nothing else justifies a discrepancy.
    pub(super) has_deviated: bool,
    /// A rewind in edition 3 runs a step in doubt again under its key. The judge requires a report if that has a second effect.
    pub(super) keeps_keys_in_rewind: bool,
    /// The effect of each signal to another session, by its number there. Set if mails are such signals.
    pub(super) posts: Option<BTreeMap<u64, usize>>,
    pub(super) violations: Vec<String>,
}

impl Outside {
    /// A signal to another session has no code that could fail.
    pub(super) fn is_post(&self, action: Action) -> bool {
        self.posts.is_some() && action.kind == Kind::Mail && action.trouble.is_none()
    }

    /// Each signal that arrives is an effect of its own, because its receiver knows no idempotency key.
    pub(super) fn receive(&mut self, number: u64, request: usize) {
        let request = self.requests[request].clone();
        let effect = self.perform(&request, format!("signal {number}"), false);
        self.posts.get_or_insert_default().insert(number, effect);
    }

    /// Whether only an attempt with an unclear error has had this effect. Nothing may undo it then.
    pub(super) fn is_unclear(&self, effect: &Effect) -> bool {
        effect.has_raised && self.unclear.contains(&effect.key)
    }

    pub(super) fn look_up(&self, key: &str) -> Option<usize> {
        self.effects.iter().position(|effect| effect.key == key)
    }

    pub(super) fn perform(&mut self, request: &Request, key: String, is_in_doubt: bool) -> usize {
        let acts_again = self.keeps_keys_in_rewind && !request.action.is_idempotent() && !is_in_doubt;
        if let Some(known) = self.look_up(&key).filter(|_| request.action.kind != Kind::Read && !acts_again) {
            if self.effects[known].is_undone {
                self.violations.push(format!("a key is used after its compensation: {key}"));
            } else if self.effects[known].request.text != request.text {
                self.violations.push(format!("a key is used for another request: {key}"));
            } else if !request.action.is_idempotent() && !is_in_doubt {
                self.violations.push(format!("a step that is not idempotent runs again without its lookup: {key}"));
            }
            let effect = &mut self.effects[known];
            if std::mem::take(&mut effect.has_raised) {
                (effect.request, effect.time) = (request.clone(), self.changes);
                self.changes += 1;
            }
            return known;
        }
        self.webhooks.extend(request.token.is_some().then_some(self.effects.len()));
        self.effects.push(Effect {
            request: request.clone(),
            key,
            is_undone: false,
            time: self.changes,
            has_raised: false,
        });
        self.changes += 1;
        self.effects.len() - 1
    }

    pub(super) fn undo(&mut self, effect: usize) {
        let stands = |it: &Effect| it.request.action.kind == Kind::Book && !it.is_undone && !self.is_unclear(it);
        let rests_on_it = |it: &&Effect| stands(it) && it.request.after.contains(&effect);
        if let Some(later) = self.effects.iter().find(rests_on_it) {
            self.violations.push(format!("an effect is compensated before a later one: {effect} before {later:?}"));
        }
        self.effects[effect].is_undone = true;
        self.changes += 1;
    }

    pub(super) fn begin(&mut self, role: usize, block: usize, plan: &Block, now: u64) {
        self.begun_at.entry(block).or_insert(now);
        for path in self.binding_paths.iter().filter(|path| path.block == block) {
            let actions = Path::new((role, block, path.task), &plan[path.task], true).actions;
            let is_repeated = if path.has_ended { actions == path.actions } else { actions.starts_with(&path.actions) };
            self.has_deviated |= !is_repeated;
        }
    }
}

/// Returns the index of an item, which is added unless the list has it.
pub(super) fn intern<T: Clone + PartialEq>(list: &mut Vec<T>, item: &T) -> usize {
    list.iter().position(|known| known == item).unwrap_or_else(|| {
        list.push(item.clone());
        list.len() - 1
    })
}

pub(super) fn merge<T: Clone + PartialEq>(list: &mut Vec<T>, items: &[T]) {
    for item in items {
        intern(list, item);
    }
}
