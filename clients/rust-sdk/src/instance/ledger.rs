//! Hashes a step's call for the agent, which compares calls after a rollback so as not to repeat an effect. It also records the call's
//! function and input, and rebuilds from them the step that finishes or looks up an interrupted call.

use std::any::TypeId;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::compensations::Registry;
use super::plan::{Options, Plan};
use crate::error::Result;
use crate::frames::{LedgerCall, Settle, Start};
use crate::payload::Payload;

const INTENT_BYTES: usize = 768 << 10;
/// For a role that only a rewind can roll back.
const REWIND_INTENT_BYTES: usize = 16 << 10;
const TOKEN_BYTES: usize = 32;
const MAX_TOKENS: usize = 1024;

/// What the SDK can see of the call that a step makes.
#[derive(Default)]
pub(crate) struct Signature {
    /// The path of its function.
    pub(crate) code: &'static str,
    /// Its input and its declared arguments, as JSON. `None` stands for a value that JSON would change.
    pub(crate) values: Vec<Option<String>>,
    /// It is a closure whose arguments are not declared.
    pub(crate) hides_values: bool,
    pub(crate) is_readonly: bool,
    pub(crate) input: Payload,
    /// The functions that take the input.
    pub(crate) function: Option<TypeId>,
    pub(crate) lookup: Option<TypeId>,
}

/// The first line of an intent. The input follows as it is, so that the agent recognises a secret in it.
#[derive(Serialize, Deserialize)]
struct Intent {
    /// The step's function if that is idempotent, and otherwise its lookup.
    function: String,
    idempotent: bool,
    content_type: String,
    compensation: String,
    timeout: Option<Duration>,
}

impl Signature {
    /// `own_tokens` are those of the instance's open callbacks.
    pub(crate) fn describe(
        &self,
        options: &Options,
        start: &Start,
        registry: &Registry,
        own_tokens: &BTreeSet<String>,
    ) -> LedgerCall {
        let opaque = self.hides_values || self.values.contains(&None);
        let mut hasher = blake3::Hasher::new();
        hasher.update(self.code.as_bytes());
        // The part that cannot be seen may hold any token.
        let mut tokens = if opaque { own_tokens.clone() } else { BTreeSet::new() };
        for json in self.values.iter().flatten() {
            hasher.update(b"\0").update(json.as_bytes());
            tokens.extend(own_tokens.iter().filter(|token| json.contains(token.as_str())).cloned());
            tokens.extend(json.split("/callbacks/").skip(1).filter_map(token_after_session));
        }
        // A future that fails skips its calls, unseen by the SDK, so this call may have the key of one of them.
        let unordered = options.arguments.is_some();
        LedgerCall {
            request: hasher.finalize().to_hex()[..24].to_owned(),
            opaque,
            unordered,
            portable: start.exposed && start.role.contains('['),
            readonly: self.is_readonly,
            tokens: tokens.into_iter().take(MAX_TOKENS).collect(),
            intent: self.intent(options, registry, if start.exposed { INTENT_BYTES } else { REWIND_INTENT_BYTES }),
        }
    }

    fn intent(&self, options: &Options, registry: &Registry, limit_bytes: usize) -> Option<String> {
        let function = if options.idempotent { self.function } else { self.lookup };
        let intent = Intent {
            function: registry.steps.name_of(function)?.to_owned(),
            compensation: registry.name_of(options.undo.as_ref()?)?.to_owned(),
            idempotent: options.idempotent,
            content_type: self.input.content_type.clone(),
            timeout: options.timeout,
        };
        let text = format!("{}\n{}", serde_json::to_string(&intent).ok()?, str::from_utf8(&self.input.data).ok()?);
        // The frame's header escapes it once more.
        (serde_json::to_string(&text).ok()?.len() <= limit_bytes).then_some(text)
    }
}

fn token_after_session(path: &str) -> Option<String> {
    let token = path.split_once('/')?.1.get(..TOKEN_BYTES)?;
    token.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| token.to_owned())
}

/// The step that establishes the outcome of an interrupted one.
pub(crate) fn settling_step(settle: &Settle, registry: &Registry) -> Result<Plan> {
    let (head, input) = settle.intent.split_once('\n').ok_or("the step was not made by the Rust SDK")?;
    let intent: Intent = serde_json::from_str(head)?;
    let input = Payload { content_type: intent.content_type, data: input.to_owned().into() };
    let options = Options {
        idempotent: intent.idempotent,
        timeout: intent.timeout,
        undo: Some(registry.function(&intent.compensation)?),
        settles: Some(settle.attempt),
        input: input.clone(),
        ..Options::default()
    };
    let action = (registry.steps.find(&intent.function)?.bind)(input);
    Ok(Plan { key: settle.key.clone(), name: settle.name.clone(), action, options })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_idempotent_step_is_compared_if_it_has_arguments() {
        let start = serde_json::json!({"session": "s", "role": "a", "incarnation": 1, "seed": "ab", "ledger": {}});
        let start: Start = serde_json::from_value(start).expect("a valid start frame");
        let compared = [Some("digest".to_owned()), None].map(|arguments| {
            let options = Options { idempotent: true, arguments, ..Options::default() };
            Signature::default().describe(&options, &start, &Registry::default(), &BTreeSet::new()).unordered
        });
        assert_eq!(compared, [true, false]);
    }
}
