//! Writes the advice in the message about a replay that differs from its journal, with code in the programming language of the role's SDK.

use rekindle_model::interactions::ledger::Kind;
use rekindle_model::interactions::signature::Signature;
use rekindle_model::printable::{shell_word, with_flags};
use rekindle_protocol::image::RoleId;

use crate::interactions::ledger::call_log::CallLog;
use crate::journal::Env;

const MAX_LITERAL_BYTES: usize = 40;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Language {
    #[default]
    Python,
    TypeScript,
    Rust,
}

impl Language {
    pub(super) fn of(signature: &Signature) -> Self {
        match signature.version.get(..2) {
            Some("ts") => Language::TypeScript,
            Some("rs") => Language::Rust,
            _ => Language::Python,
        }
    }

    fn patched(self, name: &str) -> String {
        match self {
            Language::Python => format!("await ctx.patched({name:?})"),
            Language::TypeScript => format!("ctx.patched({name:?})"),
            Language::Rust => format!("ctx.patched({name:?})?"),
        }
    }

    /// An expression that keeps the old value for the sessions that have used it.
    fn choice(self, name: &str, old: &str, new: &str) -> String {
        let patched = self.patched(name);
        match self {
            Language::Python => format!("`{new} if {patched} else {old}`"),
            Language::TypeScript => format!("`{patched} ? {new} : {old}`"),
            Language::Rust => format!("`if {patched} {{ {new} }} else {{ {old} }}`"),
        }
    }

    fn determinism(self) -> String {
        let order = match self {
            Language::Python => ", and iterate over a set with `sorted(...)`",
            Language::TypeScript => "",
            Language::Rust => ", and iterate over a `BTreeMap` instead of a `HashMap`",
        };
        format!("take times, random values and other inputs from `ctx` or from a step{order}")
    }
}

/// What an edit has probably done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Edit {
    /// It has added, removed or moved calls.
    #[default]
    Calls,
    /// It has removed or moved this call.
    Removal {
        call: String,
    },
    Value {
        argument: String,
        old: String,
        new: String,
    },
    ClassName {
        old: String,
        new: String,
    },
    StepName {
        old: String,
        new: String,
    },
    SignalName {
        old: String,
        new: String,
    },
}

impl Edit {
    /// Compares the previews of a call's arguments.
    pub(super) fn of_arguments(argument: &str, before: &str, now: &str, language: Language) -> Self {
        let start = first_difference(before, now);
        let ((old, old_rest), (new, new_rest)) = (split_item(&before[start..]), split_item(&now[start..]));
        let is_class = |name: &str, rest: &str| {
            rest.starts_with(['(', '>']) && !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || it == '_')
        };
        if language == Language::Python && old != new && is_class(old, old_rest) && is_class(new, new_rest) {
            return Edit::ClassName { old: old.to_owned(), new: new.to_owned() };
        }
        let is_literal =
            |text: &str| text.len() <= MAX_LITERAL_BYTES && serde_json::from_str::<serde_json::Value>(text).is_ok();
        let is_shown = old != new && old_rest == new_rest && is_literal(old) && is_literal(new);
        let (old, new) = if is_shown { (old, new) } else { ("OLD", "NEW") };
        Edit::Value { argument: argument.to_owned(), old: old.to_owned(), new: new.to_owned() }
    }

    fn remedy(&self, language: Language) -> String {
        let guard = format!(
            "put the new calls under `if {}`, and any that they replace under `else`",
            language.patched("NAME")
        );
        match self {
            Edit::Calls => guard,
            Edit::Removal { call } => {
                let not = if language == Language::Python { "not " } else { "!" };
                let patched = language.patched("NAME");
                format!(
                    "if {call} was removed, moved or is now skipped, keep it there under `if {not}{patched}`; otherwise {guard}"
                )
            }
            Edit::Value { argument, old, new } => {
                format!("keep the old value for running sessions: {}", language.choice(argument, old, new))
            }
            Edit::ClassName { old, new } => format!("if `{old}` was renamed, keep `{old} = {new}` in its module"),
            Edit::StepName { old, new } => {
                let name = match language {
                    Language::Python => format!("`name={old:?}`"),
                    Language::TypeScript | Language::Rust => format!("the name `{old}`"),
                };
                format!("if step `{old}` was renamed to `{new}`, give it {name}; otherwise {guard}")
            }
            Edit::SignalName { old, new } => {
                let choice = language.choice(new, &format!("{old:?}"), &format!("{new:?}"));
                format!("if the signal `{old}` was renamed to `{new}`, wait for {choice}; otherwise {guard}")
            }
        }
    }

    /// Says whether the code has changed since the record, if that is known, and what to do in that case.
    pub(super) fn advice(&self, has_new_code: Option<bool>, language: Language) -> String {
        let mut determinism = language.determinism();
        if let Edit::Value { argument, .. } = self {
            determinism = format!("list `{argument}` in the step's `varies` if it may differ, or {determinism}");
        }
        match has_new_code {
            Some(true) => format!("the code has changed: {}", self.remedy(language)),
            Some(false) => format!("the code has not changed: {determinism}"),
            None => format!("{}; if the code has not changed, {determinism}", self.remedy(language)),
        }
    }
}

/// The commands that are safe once the calls after a failed step may have cleaned up, as by releasing a lock.
pub(crate) fn after_cleanup(role: RoleId, failed: &str, env: &Env, calls: &CallLog) -> String {
    let position = calls.call(role, failed).map_or(0, |call| call.position);
    let earlier = calls
        .state
        .calls_of(role)
        .filter(|(_, it)| it.kind() == Kind::Step && it.is_effect() && it.position < position);
    let last = earlier.max_by_key(|(_, it)| it.position).map(|(key, _)| key.as_str());
    safe_commands(&env.id_for_shell(), env.network.role_name(role), last.or(Some(failed)))
}

/// `last` is the key of the last effect before the cleanup, or of the last step if none is an effect.
pub(super) fn safe_commands(id: &str, role: &str, last: Option<&str>) -> String {
    let step = last.map_or_default(|key| format!(" --step {}", shell_word(key)));
    // Only a rewind can go back without a step.
    let verb = if last.is_some() { "repair" } else { "rewind" };
    format!(
        "End the session with `rekindle session cancel {id}`, or go back to the step that began what the cleanup has ended. This shows \
         the plan for the nearest such step: `rekindle session {verb} {}`",
        with_flags(id, &format!("--role {}{step} --dry-run", shell_word(role)))
    )
}

/// The offset of the first item in which two previews differ.
pub(super) fn first_difference(before: &str, now: &str) -> usize {
    let common = before.chars().zip(now.chars()).take_while(|(old, new)| old == new).map(|(old, _)| old.len_utf8());
    before[..common.sum::<usize>()].rfind(['(', '[', '{', '<', ',', '=', ':']).map_or(0, |at| at + 1)
}

/// The first item of a preview, and what follows it.
fn split_item(text: &str) -> (&str, &str) {
    let (item, rest) = text.split_at(text.find(['(', ')', ']', '}', '>', ',']).unwrap_or(text.len()));
    (item.trim(), rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_fits_the_difference_and_the_language() {
        let cases = [
            ("(\"é\", 1000)", "(\"é\", 1500)", Language::Python, "`1500 if await ctx.patched(\"x\") else 1000`"),
            ("({\"a\":1})", "({\"a\":2})", Language::TypeScript, "`ctx.patched(\"x\") ? 2 : 1`"),
            ("(1, 2)", "(3, 4)", Language::Rust, "`if ctx.patched(\"x\")? { NEW } else { OLD }`"),
            ("", "", Language::Python, "`NEW if await ctx.patched(\"x\") else OLD`"),
            ("([Cart(n=1), Cart(n=2)])", "([Bag(n=1), Bag(n=2)])", Language::Python, "`Cart = Bag` in its module"),
        ];
        for (before, now, language, expected) in cases {
            let advice = Edit::of_arguments("x", before, now, language).advice(Some(true), language);
            assert!(advice.ends_with(expected), "{advice}");
        }
        assert!(!Edit::Calls.advice(Some(false), Language::Rust).contains("sorted"));
    }
}
