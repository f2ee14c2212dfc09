//! Generates a protocol with one edit. It is written three ways: before the edit, after it, and with the edit as a patch.

use crate::recovery::random::Rng;

/// `a` leads, and is the only peer of the family `w`. `e` occurs only in edits.
const PEERS: [&str; 4] = ["b", "c", "d", "w[*]"];
const TYPES: [&str; 3] = ["", "", "T"];
pub(super) const RETRY: &str = "remove the branch that repeats a loop";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Version {
    Old,
    New,
    Patched,
}

#[derive(Clone)]
enum Statement {
    Message {
        label: String,
        payload: &'static str,
        from: &'static str,
        to: &'static str,
    },
    /// Each branch with its trigger.
    Choice(&'static str, Vec<(&'static str, Block)>),
    Loop(&'static str, Block),
    Continue(&'static str),
    /// One lane for each member of `w`.
    Lanes(Block),
    Edit {
        new: Block,
        old: Block,
    },
}

type Block = Vec<Statement>;

pub(super) struct Edited {
    body: Block,
    on_demand: Vec<&'static str>,
    /// The kind of edit.
    pub(super) kind: &'static str,
}

struct Generator<'a> {
    rng: &'a mut Rng,
    labels: usize,
}

pub(super) fn generate(rng: &mut Rng) -> Edited {
    generate_with(rng, false)
}

/// The edit moves a message to any other place, such as the other side of a loop's head.
pub(super) fn generate_move(rng: &mut Rng) -> Edited {
    generate_with(rng, true)
}

/// The edit changes only messages between two roles that do not lead. It may add or drop one of them.
pub(super) fn generate_aside(rng: &mut Rng) -> Edited {
    let mut generator = Generator { rng, labels: 0 };
    let mut body = generator.messages(&["b", "c"], 3);
    body.extend(generator.rounds(&["b", "c"], &[]));
    let mut aside = || {
        let &peer = generator.rng.pick(&["c", "c", "d"]);
        Vec::from_iter(generator.rng.chance(75).then(|| generator.fresh("b", peer)))
    };
    let edit = Statement::Edit { new: aside(), old: aside() };
    generator.insert(&mut body, edit);
    Edited { body, on_demand: Vec::new(), kind: "change a message between two other roles" }
}

/// The edit removes the only way back to a loop's head. The on-demand roles in that loop keep their messages.
pub(super) fn generate_retry(rng: &mut Rng) -> Edited {
    let mut generator = Generator { rng, labels: 0 };
    let on_demand: Vec<_> = PEERS[1..].iter().copied().filter(|_| generator.rng.chance(60)).collect();
    let (mut body, mut round) = (generator.messages(&["b"], 2), Block::new());
    for peer in &on_demand {
        round.extend([generator.fresh("a", peer), generator.fresh(peer, "a")]);
    }
    let mut branch = |label| ("", [vec![message(label, "b", "a")], generator.messages(&["b"], 2)].concat());
    let retry = Statement::Edit { new: Vec::new(), old: vec![message("more", "b", "a"), Statement::Continue("L")] };
    let branches = vec![branch("yes"), branch("no"), ("", vec![retry])];
    round.extend([message("ask", "a", "b"), Statement::Choice("b", branches)]);
    body.push(Statement::Loop("L", round));
    Edited { body, on_demand, kind: RETRY }
}

fn generate_with(rng: &mut Rng, is_move: bool) -> Edited {
    let mut generator = Generator { rng, labels: 0 };
    let peers: Vec<_> = PEERS.into_iter().filter(|peer| *peer == "b" || generator.rng.chance(45)).collect();
    let on_demand = peers.iter().copied().chain(["e"]).filter(|_| generator.rng.chance(15)).collect::<Vec<_>>();
    let mut body = generator.messages(&peers, 2);
    body.extend(match generator.rng.below(10) {
        0 | 1 => generator.tail(&peers),
        2 if peers.contains(&"w[*]") => generator.pool(&peers),
        _ => generator.rounds(&peers, &on_demand),
    });
    let kind = if is_move { generator.move_message(&mut body, &peers) } else { generator.edit(&mut body, &peers) };
    Edited { body, on_demand, kind }
}

fn message(label: &str, from: &'static str, to: &'static str) -> Statement {
    Statement::Message { label: label.to_owned(), payload: "", from, to }
}

impl Generator<'_> {
    fn fresh(&mut self, from: &'static str, to: &'static str) -> Statement {
        self.labels += 1;
        let from = if from == "w[*]" && self.rng.chance(30) { "1 of w[*]" } else { from };
        let &payload = self.rng.pick(&TYPES);
        Statement::Message { label: format!("m{}", self.labels), payload, from, to }
    }

    fn message(&mut self, peers: &[&'static str]) -> Statement {
        let (peer, other) = (*self.rng.pick(peers), *self.rng.pick(peers));
        match self.rng.below(5) {
            0 if peer != other && !peer.starts_with('w') && !other.starts_with('w') => self.fresh(peer, other),
            0..3 => self.fresh("a", peer),
            _ => self.fresh(peer, "a"),
        }
    }

    fn messages(&mut self, peers: &[&'static str], most: usize) -> Block {
        (0..self.rng.below(most + 1)).map(|_| self.message(peers)).collect()
    }

    /// Messages, often with a choice whose branches end alike.
    fn tail(&mut self, peers: &[&'static str]) -> Block {
        let mut block = self.messages(peers, 2);
        if self.rng.chance(60) {
            let chooser = *self.rng.pick(&peers[..peers.len().min(2)]);
            let chooser = if chooser.starts_with('w') { "b" } else { chooser };
            let shared = self.messages(&[chooser], 2);
            let branch = |label| [vec![message(label, chooser, "a")], shared.clone()].concat();
            let mut branches = vec![("", branch("yes")), ("", branch("no"))];
            if self.rng.chance(40) {
                branches.push(("after 1h", vec![message("late", chooser, "a")]));
            }
            block.extend([self.fresh("a", chooser), Statement::Choice(chooser, branches)]);
        }
        block
    }

    fn rounds(&mut self, peers: &[&'static str], on_demand: &[&str]) -> Block {
        let inside: Vec<_> = peers.iter().copied().filter(|peer| *peer == "b" || self.rng.chance(50)).collect();
        let mut branches = Vec::new();
        for label in ["go", "again"].into_iter().take(1 + usize::from(self.rng.chance(30))) {
            let mut round: Block = inside.iter().map(|peer| message(label, "a", peer)).collect();
            round.extend(self.messages(&inside, 2));
            round.push(Statement::Continue("L"));
            branches.push(("", round));
        }
        if self.rng.chance(85) {
            let told = inside.iter().filter(|peer| **peer == "b" || !on_demand.contains(peer));
            let stops: Block = told.map(|peer| message("stop", "a", peer)).collect();
            branches.push(("", [stops, self.tail(peers)].concat()));
        }
        vec![Statement::Loop("L", vec![Statement::Choice("a", branches)])]
    }

    fn pool(&mut self, peers: &[&'static str]) -> Block {
        let job = [vec![message("job", "a", "w[i]")], self.messages(&["w[i]"], 1), vec![Statement::Continue("P")]];
        let choice = Statement::Choice("a", vec![("", job.concat()), ("", vec![message("stop", "a", "w[i]")])]);
        [vec![Statement::Lanes(vec![Statement::Loop("P", vec![choice])])], self.tail(peers)].concat()
    }

    fn edit(&mut self, body: &mut Block, peers: &[&'static str]) -> &'static str {
        if self.rng.chance(8) {
            drop_role(body, peers[self.rng.below(peers.len())]);
            return "drop a role";
        }
        let (mut block, mut peers) = (body, peers);
        // Descend to a random block.
        while let Some(at) = block.iter().position(|it| !blocks(it).is_empty()).filter(|_| self.rng.chance(85)) {
            block = match &mut block[at] {
                Statement::Choice(_, branches) => {
                    let at = self.rng.below(branches.len());
                    if self.rng.chance(15) {
                        return self.edit_branches(branches, at);
                    }
                    &mut branches[at].1
                }
                Statement::Lanes(body) => {
                    peers = &["w[i]"];
                    body
                }
                Statement::Loop(_, body) => body,
                _ => unreachable!(),
            };
        }
        self.edit_block(block, peers)
    }

    fn move_message(&mut self, body: &mut Block, peers: &[&'static str]) -> &'static str {
        let old = self.message(peers);
        let (mut new, is_renamed) = (old.clone(), self.rng.chance(15));
        if is_renamed && let Statement::Message { label, .. } = &mut new {
            label.push('x');
        }
        self.insert(body, Statement::Edit { new: Vec::new(), old: vec![old] });
        self.insert(body, Statement::Edit { new: vec![new], old: Vec::new() });
        if is_renamed { "move and rename a message" } else { "move a message" }
    }

    /// Puts a statement among the first messages of a random block. A branch keeps its first message.
    fn insert(&mut self, mut block: &mut Block, statement: Statement) {
        let mut first = 0;
        while let Some(at) = block.iter().position(|it| matches!(it, Statement::Choice(..) | Statement::Loop(..))) {
            if at >= first && self.rng.chance(40) {
                break;
            }
            first = 1;
            block = match &mut block[at] {
                Statement::Choice(_, branches) => {
                    let at = self.rng.below(branches.len());
                    &mut branches[at].1
                }
                Statement::Loop(_, body) => body,
                _ => unreachable!(),
            };
        }
        let messages = block.iter().take_while(|it| matches!(it, Statement::Message { .. } | Statement::Edit { .. }));
        let last = messages.count();
        block.insert(first + self.rng.below(last + 1 - first), statement);
    }

    fn edit_branches(&mut self, branches: &mut Vec<(&'static str, Block)>, at: usize) -> &'static str {
        let mut copy = branches[at].1.clone();
        if self.rng.chance(40) {
            branches[at].1 = vec![Statement::Edit { new: Vec::new(), old: copy }];
            return "remove a branch";
        }
        for statement in &mut copy {
            if let Statement::Message { label, .. } = statement {
                label.push('x');
            }
        }
        branches.insert(at, ("", vec![Statement::Edit { new: copy, old: Vec::new() }]));
        "add a branch"
    }

    fn edit_block(&mut self, block: &mut Block, peers: &[&'static str]) -> &'static str {
        let messages = block.iter().take_while(|it| matches!(it, Statement::Message { .. })).count();
        let at = self.rng.below(messages + 1);
        let choice = self.rng.below(if at < messages { 7 } else { 3 });
        let old: Block = if choice < 3 { Vec::new() } else { vec![block.remove(at)] };
        let mut new = old.clone();
        let kind = match (choice, new.first_mut()) {
            (0 | 1, _) => {
                new.push(self.message(peers));
                "insert a message"
            }
            (2, _) => {
                new.extend([self.fresh("a", "e"), self.fresh("e", "a")]);
                "add a role"
            }
            (3, Some(Statement::Message { label, .. })) => {
                label.push('x');
                "rename a message"
            }
            (4, Some(Statement::Message { payload, .. })) => {
                *payload = "U";
                "change a payload"
            }
            _ => {
                new.clear();
                "remove a message"
            }
        };
        block.insert(at, Statement::Edit { new, old });
        kind
    }
}

fn blocks(statement: &Statement) -> Vec<&Block> {
    match statement {
        Statement::Choice(_, branches) => branches.iter().map(|(_, block)| block).collect(),
        Statement::Loop(_, body) | Statement::Lanes(body) => vec![body],
        _ => Vec::new(),
    }
}

fn drop_role(block: &mut Block, role: &str) {
    for statement in block {
        match statement {
            Statement::Message { from, to, .. } if from.ends_with(role) || *to == role => {
                *statement = Statement::Edit { new: Vec::new(), old: vec![statement.clone()] };
            }
            Statement::Choice(_, branches) => branches.iter_mut().for_each(|(_, block)| drop_role(block, role)),
            Statement::Loop(_, body) => drop_role(body, role),
            _ => {}
        }
    }
}

impl Edited {
    pub(super) fn text(&self, version: Version) -> String {
        let body = written(&self.body, version);
        let words: Vec<&str> = body.split(|letter: char| !letter.is_alphanumeric()).collect();
        let declaration = |role: &str| {
            let size = if role == "w" { "[N]" } else { "" };
            let on_demand = self.on_demand.iter().any(|it| it.starts_with(role));
            format!("role {role}{size}{}", if on_demand { " on demand" } else { "" })
        };
        // A new role in the middle changes the ids of the others.
        let roles = ["a", "e", "b", "c", "w", "d"].into_iter().filter(|role| words.contains(role));
        format!("global protocol P({}) {{\n{body}}}\n", roles.map(declaration).collect::<Vec<_>>().join(", "))
    }
}

fn written(block: &Block, version: Version) -> String {
    let statement = |statement: &Statement| match statement {
        Statement::Message { label, payload, from, to } => format!("{label}({payload}) from {from} to {to};\n"),
        Statement::Choice(at, branches) => {
            let branches = branches.iter().map(|(trigger, block)| (trigger, written(block, version)));
            let branches = branches.filter(|(_, text)| !text.is_empty());
            let branches: Vec<_> = branches.map(|(trigger, text)| format!("{trigger} {{\n{text}}}")).collect();
            format!("choice at {at} {}\n", branches.join(" or "))
        }
        Statement::Loop(label, body) => format!("rec {label} {{\n{}}}\n", written(body, version)),
        Statement::Continue(label) => format!("continue {label};\n"),
        Statement::Lanes(body) => format!("par i in w {{\n{}}}\n", written(body, version)),
        Statement::Edit { new, old } => match version {
            Version::Old => written(old, version),
            Version::New => written(new, version),
            Version::Patched => {
                format!("patch p {{\n{}}} else {{\n{}}}\n", written(new, version), written(old, version))
            }
        },
    };
    block.iter().map(statement).collect()
}
