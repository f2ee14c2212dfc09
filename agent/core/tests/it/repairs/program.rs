//! Random programs of two roles with concurrent tasks, and a provider whose reads and writes depend on its earlier writes.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::approvals::Channel;

/// The results so far, by the number of the call.
pub(super) type Values = BTreeMap<usize, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Read,
    /// A step with a compensation.
    Book,
    /// A step without one.
    Mail,
    /// A child session, which has an effect as it starts.
    Child,
    /// A wait for a signal, whose value depends on the argument.
    Ask,
    Sleep,
    /// A mail, and a wait for its answer. Its result is the argument.
    Approve(Channel),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) number: usize,
    kind: Kind,
    account: usize,
    /// The call whose result it passes.
    argument: Option<usize>,
    /// It is made only if this call's result is odd.
    condition: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) kind: Kind,
    pub(super) account: usize,
    pub(super) argument: u64,
}

impl Request {
    /// The mail of an approval.
    pub(super) fn mail(self, channel: Channel) -> Request {
        Request { kind: Kind::Mail, argument: if channel.mails_value() { self.argument } else { 0 }, ..self }
    }
}

fn is_odd(values: &Values, call: usize) -> bool {
    values.get(&call).is_some_and(|value| value % 2 == 1)
}

impl Call {
    pub(super) fn request(&self, values: &Values) -> Option<Request> {
        let argument = self.argument.and_then(|it| values.get(&it)).map_or(0, |value| value + 1);
        self.condition.is_none_or(|it| is_odd(values, it)).then_some(Request {
            kind: self.kind,
            account: self.account,
            argument,
        })
    }
}

/// Concurrent tasks use different accounts, so a program has one outcome.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) role: usize,
    tasks: Vec<Vec<Call>>,
    /// Each task makes its calls in reverse if this call's result is odd.
    reversed_by: Option<usize>,
    /// Whether each role saves a checkpoint after it.
    pub(super) checkpoints: [bool; 2],
}

impl Block {
    pub(super) fn tasks(&self, values: &Values) -> Vec<Vec<Call>> {
        let mut tasks = self.tasks.clone();
        if self.reversed_by.is_some_and(|it| is_odd(values, it)) {
            for task in &mut tasks {
                task.reverse();
            }
        }
        tasks
    }
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) blocks: Vec<Block>,
    /// The call whose first run has a wrong result.
    pub(super) wrong: usize,
    pub(super) is_supplied: bool,
}

impl Program {
    pub(super) fn generate(random: &mut StdRng) -> Self {
        loop {
            let (mut blocks, mut sources, mut count) = (Vec::new(), Vec::new(), 0);
            let density = if random.random_bool(0.5) { 0.6 } else { 0.0 };
            for _ in 0..random.random_range(2..=5) {
                let accounts = if random.random_bool(0.6) { vec![random.random_range(0..2)] } else { vec![0, 1] };
                let reversed_by = sources.choose(random).copied().filter(|_| random.random_bool(0.3));
                let tasks: Vec<_> =
                    accounts.into_iter().map(|account| task(account, &sources, &mut count, random)).collect();
                sources.extend(
                    tasks.iter().flatten().filter(|it| matches!(it.kind, Kind::Read | Kind::Ask)).map(|it| it.number),
                );
                let checkpoints = [(); 2].map(|()| random.random_bool(density));
                blocks.push(Block { role: random.random_range(0..2), tasks, reversed_by, checkpoints });
            }
            let calls = blocks.iter().flat_map(|it| &it.tasks).flatten();
            let steps: Vec<_> = calls
                .filter(|it| matches!(it.kind, Kind::Read | Kind::Book) && it.condition.is_none())
                .take(3)
                .collect();
            if let Some(wrong) = steps.choose(random) {
                let (wrong, is_supplied) = (wrong.number, wrong.kind == Kind::Read && random.random_bool(0.8));
                return Program { blocks, wrong, is_supplied };
            }
        }
    }

    /// Turns some calls into approvals, most of them of the wrong call's result. The protocol has one link at a time, from role `a`.
    pub(super) fn add_approvals(&mut self, random: &mut StdRng) {
        let channels = [Channel::Signal, Channel::Callback, Channel::Prompt, Channel::Link, Channel::Question];
        let mut source = None;
        for block in &mut self.blocks {
            let allowed = &channels[..if block.role == 0 && block.tasks.len() == 1 { 5 } else { 3 }];
            for call in block.tasks.iter_mut().flatten().filter(|it| it.number != self.wrong) {
                if random.random_bool(0.35) {
                    call.kind = Kind::Approve(*allowed.choose(random).expect("channels"));
                    call.argument = source.filter(|_| random.random_bool(0.7)).or(call.argument);
                }
            }
            let mut calls = block.tasks.iter().flatten();
            source = source.or(calls.find(|it| it.number == self.wrong && it.kind == Kind::Read).map(|it| it.number));
        }
    }

    /// Runs it once, without an engine. Returns the provider, the results, and the requests in their order.
    pub(super) fn run(&self, is_corrected: bool) -> (Provider, Values, Vec<(usize, Request)>) {
        let (mut provider, mut values, mut requests) = (Provider::default(), Values::new(), Vec::new());
        for block in &self.blocks {
            for call in block.tasks(&values).into_iter().flatten() {
                let Some(request) = call.request(&values) else { continue };
                let value = match request.kind {
                    Kind::Ask => answer(request),
                    Kind::Sleep => 0,
                    Kind::Approve(channel) => {
                        provider.perform(call.number.to_string(), request.mail(channel), false);
                        request.argument
                    }
                    _ => provider.perform(call.number.to_string(), request, !is_corrected && call.number == self.wrong),
                };
                values.insert(call.number, value);
                requests.push((call.number, request));
            }
        }
        (provider, values, requests)
    }
}

fn task(account: usize, sources: &[usize], count: &mut usize, random: &mut StdRng) -> Vec<Call> {
    let kinds =
        [(Kind::Read, 10), (Kind::Book, 8), (Kind::Mail, 1), (Kind::Child, 1), (Kind::Ask, 2), (Kind::Sleep, 1)];
    let length = random.random_range(1..=2);
    let mut call = |_| {
        let kind = kinds.choose_weighted(random, |(_, weight)| *weight).expect("weights").0;
        let [argument, condition] =
            [0.4, 0.3].map(|chance| sources.choose(random).copied().filter(|_| random.random_bool(chance)));
        *count += 1;
        Call { number: *count, kind, account, argument, condition }
    };
    (0..length).map(&mut call).collect()
}

pub(super) fn answer(question: Request) -> u64 {
    question.argument * 3 % 5
}

/// An effect, what it has seen, and whether it was the wrong one.
type Entry = (Request, u64, bool);

#[derive(Debug, Default)]
pub(super) struct Provider {
    /// The standing effects of each account, with their results.
    accounts: [Vec<(u64, Entry)>; 2],
    /// The result of each idempotency key.
    pub(super) results: BTreeMap<String, u64>,
    pub(super) compensations: usize,
    /// Effects do not commute, so only the latest one can be compensated.
    pub(super) is_corrupt: bool,
    /// A request has come with the idempotency key of another one that is in effect.
    pub(super) has_reused_key: bool,
}

impl Provider {
    pub(super) fn ledger(&self) -> [Vec<Entry>; 2] {
        [0, 1].map(|account| self.accounts[account].iter().map(|(_, entry)| *entry).collect())
    }

    /// A read returns what it sees, and an effect a receipt that no other call uses.
    pub(super) fn perform(&mut self, key: String, request: Request, is_wrong: bool) -> u64 {
        if let Some(receipt) = self.results.get(&key).filter(|_| request.kind != Kind::Read) {
            let mut standing = self.accounts.iter().flatten();
            self.has_reused_key |= standing.any(|(its, (earlier, ..))| its == receipt && *earlier != request);
            return *receipt;
        }
        let text = format!("{:?} {}", self.ledger()[request.account], request.argument);
        let seen = u64::from(blake3::hash(text.as_bytes()).as_bytes()[0]);
        let result = if request.kind == Kind::Read {
            (seen + u64::from(is_wrong)) % 4
        } else {
            FIRST_RECEIPT + self.results.len() as u64
        };
        if request.kind != Kind::Read {
            self.accounts[request.account].push((result, (request, seen, is_wrong)));
        }
        self.results.insert(key, result);
        result
    }

    pub(super) fn compensate(&mut self, receipt: u64) {
        for account in &mut self.accounts {
            if let Some(at) = account.iter().position(|(its, _)| *its == receipt) {
                account.remove(at);
                self.is_corrupt |= at < account.len();
                self.compensations += 1;
            }
        }
    }
}

/// Exceeds the results of all reads and questions.
pub(super) const FIRST_RECEIPT: u64 = 100;
