//! Parses the triggers on which the runtime takes a branch: `after 24h`, `on failure 3`, `on signal skip`.

use super::{Parsed, Parser};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::network::Trigger;

impl Parser<'_> {
    /// The trigger between `or` and a branch.
    pub(super) fn trigger(&mut self) -> Parsed<Option<(Trigger, Span)>> {
        let start = self.token().span;
        let trigger = if self.eat_word("after").is_some() {
            Trigger::After { ms: self.duration()? }
        } else if self.eat_word("on").is_none() {
            return Ok(None);
        } else if self.eat_word("failure").is_some() {
            Trigger::Failure { count: u32::try_from(self.number().unwrap_or(1)).unwrap_or(u32::MAX) }
        } else if self.eat_word("signal").is_some() {
            let name = self.ident("the name of a signal")?;
            Trigger::Signal { name: self.names.text(name.name).to_owned() }
        } else {
            return Err(self.expected("`failure` or `signal`", "after `on`"));
        };
        Ok(Some((trigger, start.to(self.previous()))))
    }

    fn duration(&mut self) -> Parsed<u64> {
        let token = self.token();
        let Some(ms) = milliseconds(self.text_of(token)) else {
            let finding = Diagnostic::new(Code::Syntax, token.span, "expected a duration after `after`");
            return Err(
                self.report(finding.hint("write whole numbers with `ms`, `s`, `m`, `h` or `d`: `20s`, `1h30m`"))
            );
        };
        self.advance();
        Ok(ms)
    }
}

fn milliseconds(mut text: &str) -> Option<u64> {
    let mut total = None;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
        let (unit, rest) = rest.split_at(rest.find(|letter: char| letter.is_ascii_digit()).unwrap_or(rest.len()));
        let (_, unit_ms) = Trigger::UNITS.iter().find(|(name, _)| *name == unit)?;
        total = Some(number.parse::<u64>().ok()?.checked_mul(*unit_ms)?.checked_add(total.unwrap_or(0))?);
        text = rest;
    }
    total
}

impl Trigger {
    /// The units of a duration, largest first, in milliseconds.
    const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

    /// Formats the trigger as it is written in a protocol.
    pub fn source(&self) -> String {
        match self {
            Trigger::After { ms } => {
                let (unit, unit_ms) = Trigger::UNITS.into_iter().find(|(_, unit)| ms % unit == 0).unwrap_or(("ms", 1));
                format!("after {}{unit}", ms / unit_ms)
            }
            Trigger::Failure { count } => format!("on failure {count}"),
            Trigger::Signal { name } => format!("on signal {name}"),
        }
    }
}
