//! Random protocols with families, lanes, pools, quorums, triggers, crashes and on-demand roles. The set of labels is small, so branches
//! are often ambiguous and many protocols are invalid. The tests of `rekindle-agent-core` include this file too.

/// A source, and the size of its family `W`. `below` returns a random number below its argument.
pub(crate) fn source(below: &mut dyn FnMut(usize) -> usize) -> (String, u16) {
    let mut writer = Writer { below, crashes: false, in_lane: false };
    writer.crashes = writer.chance(8);
    let mut body = writer.block(2, writer.roles().to_vec());
    let mut roles = Vec::new();
    for (name, declared) in [("A", "A"), ("B", "B"), ("W[", "W[N]")] {
        if body.contains(name) || name == "W[" {
            let reliable = if writer.crashes && name != "B" { "reliable " } else { "" };
            let on_demand = if name != "A" && writer.chance(15) { " on demand" } else { "" };
            roles.push(format!("{reliable}role {declared}{on_demand}"));
        }
    }
    if !body.contains("W[") {
        body = format!("a() from W[1] to W[2..N]; {body}");
    }
    let size = writer.pick(&[1, 2, 2, 2, 2, 3, 3, 4]);
    (format!("protocol P({}) {{ {body} }} // N = {size}", roles.join(", ")), size)
}

struct Writer<'a> {
    below: &'a mut dyn FnMut(usize) -> usize,
    /// `B` may crash.
    crashes: bool,
    in_lane: bool,
}

/// Which branches of a choice continue the loop with this number.
#[derive(Clone, Copy)]
enum Continues {
    Neither,
    First(usize),
    Both(usize),
}

impl Writer<'_> {
    fn chance(&mut self, percent: usize) -> bool {
        (self.below)(100) < percent
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[(self.below)(items.len())]
    }

    fn roles(&self) -> &'static [&'static str] {
        if self.in_lane { &["A", "W[i]", "W[i]", "B"] } else { &["A", "A", "B", "W[*]", "W[*]", "W[*]", "W[1]"] }
    }

    fn other(&mut self, role: &str) -> &'static str {
        let others: Vec<&'static str> = self.roles().iter().copied().filter(|other| other[..1] != role[..1]).collect();
        self.pick(&others)
    }

    fn message(&mut self, from: &str, to: &str, label: Option<&str>) -> String {
        let label = label.unwrap_or_else(|| self.pick(&["a", "b", "c"]));
        let quorum = if from == "W[*]" && self.chance(30) { self.pick(&["1 of ", "N/2+1 of "]) } else { "" };
        let message = format!("{label}() from {quorum}{from} to {to};");
        if self.crashes && from == "B" {
            return format!("choice at B {{ {message} }} or {{ crash() from B to {to}; }}");
        }
        message
    }

    /// `informed`: the roles that know the current branch. Only they send.
    fn block(&mut self, depth: usize, mut informed: Vec<&'static str>) -> String {
        let mut statements = Vec::new();
        for _ in 0..(self.below)(3) + usize::from(depth == 2) {
            let from = self.pick(&informed);
            let to = self.other(from);
            statements.push(match (self.below)(if depth == 0 { 1 } else { 6 }) {
                0..=2 => {
                    informed.push(to);
                    self.message(from, to, None)
                }
                3 if !self.in_lane => self.lanes(depth - 1, &informed),
                4 => self.repeated(depth, from),
                _ => self.choice(depth - 1, from, Continues::Neither),
            });
        }
        statements.join(" ")
    }

    fn repeated(&mut self, depth: usize, at: &'static str) -> String {
        format!("rec L{depth} {{ {} }}", self.choice(depth.saturating_sub(1), at, Continues::First(depth)))
    }

    fn lanes(&mut self, depth: usize, informed: &[&'static str]) -> String {
        self.in_lane = true;
        let hub = self.pick(&["A", "A", "B"]);
        let (from, to) = if informed.contains(&hub) && self.chance(70) { (hub, "W[i]") } else { ("W[i]", hub) };
        let first = self.message(from, to, None);
        let rest = match (self.below)(100) {
            0..15 => "n() from W[i] to W[i%N+1];".to_owned(),
            15..45 => self.repeated(depth, hub),
            _ => self.block(depth, vec![hub, "W[i]"]),
        };
        self.in_lane = false;
        format!("{} i in W {{ {first} {rest} }}", self.pick(&["par", "par", "par", "foreach"]))
    }

    fn choice(&mut self, depth: usize, at: &'static str, continues: Continues) -> String {
        let at = if at == "W[*]" { "A" } else { at };
        let told = if self.in_lane && at != "W[i]" { "W[i]" } else { self.other(at) };
        let third = ["A", "B", if self.in_lane { "W[i]" } else { "W[*]" }];
        let third = third.into_iter().find(|role| role[..1] != at[..1] && role[..1] != told[..1]);
        let (third, relayed) = (third.filter(|_| self.chance(60)), self.chance(70));
        let mut branches = Vec::new();
        for (number, label) in ["a", "b"].into_iter().enumerate() {
            let label = self.chance(85).then_some(label);
            let mut informed = vec![at, told];
            let mut branch = self.message(at, told, label);
            if told == "W[*]" && self.chance(25) {
                let onward = third.map_or_default(|third| self.message("W[i]", third, label));
                branch = format!("par i in W {{ {} {onward} }}", self.message(at, "W[i]", label));
            } else if let Some(third) = third.filter(|_| self.chance(85)) {
                let from = if relayed == self.chance(85) { told } else { at };
                let from = if from == "W[*]" && self.chance(25) { "W[1]" } else { from };
                branch = format!("{branch} {}", self.message(from, third, label));
                informed.push(third);
            }
            let rest = match continues {
                // One round of a pool: either the member replies, or the runtime replies on its behalf.
                Continues::First(target) if number == 0 && self.chance(35) => {
                    self.choice(0, told, Continues::Both(target))
                }
                Continues::First(target) if number == 0 => {
                    format!("{} continue L{target};", self.block(depth, informed))
                }
                Continues::Both(target) => format!("continue L{target};"),
                _ => self.block(depth, informed),
            };
            branches.push(format!("{branch} {rest}"));
        }
        let is_triggered = self.chance(if matches!(continues, Continues::Both(_)) { 70 } else { 33 });
        let trigger = if is_triggered { self.pick(&["after 50ms", "on failure 1", "on signal s"]) } else { "" };
        format!("choice at {at} {{ {} }} or {trigger} {{ {} }}", branches[0], branches[1])
    }
}
