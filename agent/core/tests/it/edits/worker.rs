//! A model of an SDK that signs its steps, and of the provider that they call.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rekindle_wire::frames::{FromWorker, ToWorker};
use rekindle_wire::matching::{CODE_MEMO, Foreseen, MatchingInfo};
use serde_json::{Value, json};

use super::program::{Call, Edit, Program, Release};

const PATCH: &str = "patch/edit";

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub(super) struct Outside {
    pub(super) has_new_code: bool,
    /// With their idempotency keys. A repeated key returns the first effect.
    pub(super) effects: Vec<(String, Call)>,
    /// For each call of the instance that returned last, the effect that it got.
    pub(super) results: Vec<(Call, usize)>,
    /// The number of the request that each effect answered first, and whether a replay has given one to another.
    pub(super) owners: BTreeMap<usize, u64>,
    pub(super) has_moved_an_outcome: bool,
    /// A step ran after its instance had got the effect of another call, or under that call's key.
    pub(super) has_acted_wrongly: bool,
    /// How far the old code got.
    pub(super) has_slept: bool,
    pub(super) has_woken: bool,
    /// The number of outcomes that were taken from forecasts.
    pub(super) foreseen: usize,
}

#[derive(Default)]
pub(super) struct Instance {
    pub(super) out: VecDeque<(FromWorker, Bytes)>,
    /// The granted steps, with their idempotency keys.
    pub(super) running: VecDeque<(u64, String)>,
    program: Program,
    /// By request, with the key that the instance has counted.
    pending: BTreeMap<u64, (Call, String)>,
    made: Vec<Call>,
    results: Vec<(Call, usize)>,
    /// By request, with their results.
    forecast: BTreeMap<u64, (Foreseen, Bytes)>,
    seen: u64,
    incarnation: u64,
    is_over: bool,
}

impl Instance {
    pub(super) fn take(&mut self, header: ToWorker, body: &Bytes, release: &Release, outside: &mut Outside) {
        self.seen += 1;
        match header {
            ToWorker::Abort { .. } => {
                self.is_over = true;
                self.emit(json!({"type": "aborted"}), "");
            }
            _ if self.is_over => {}
            ToWorker::Start { ledger, incarnation, .. } => {
                let matching = ledger.and_then(|it| it.matching).expect("level 8");
                // As an SDK does, or the agent would take the new program for a replay that has skipped its timer.
                let code = if outside.has_new_code { "new" } else { "old" };
                self.emit(json!({"type": "memo", "key": CODE_MEMO, "value": code}), "");
                let is_new = outside.has_new_code && (release.edit != Edit::Patched || self.is_patched(&matching));
                self.program = if is_new { release.new.clone() } else { release.old.clone() };
                self.incarnation = incarnation;
                self.advance(release, outside);
            }
            ToWorker::Run { request, key, assigned, execution, .. } => {
                let key = key.or(assigned).unwrap_or_else(|| self.pending[&request].1.clone());
                self.running.push_back((request, format!("{key}@{execution}")));
            }
            ToWorker::Result { request, .. } => {
                self.conclude(request, body, outside);
                self.advance(release, outside);
            }
            ToWorker::Forecast { after, steps } => {
                let mut results = body.clone();
                self.forecast =
                    (after + 1..).zip(steps.iter().map(|it| (it.clone(), results.split_to(it.length)))).collect();
            }
            ToWorker::Fired { .. } => self.request(Call::Ship, release, outside),
            _ => {}
        }
        let polls = outside.has_new_code && release.edit == Edit::Polling;
        if !self.is_over && !polls && self.running.is_empty() {
            self.emit(json!({"type": "idle", "seen": self.seen}), "");
        }
    }

    fn conclude(&mut self, request: u64, result: &Bytes, outside: &mut Outside) {
        let (call, _) = self.pending.remove(&request).expect("a pending step");
        let effect = serde_json::from_slice(result).expect("the number of an effect");
        outside.has_moved_an_outcome |= *outside.owners.entry(effect).or_insert(request) != request;
        self.results.push((call, effect));
    }

    /// It is the program's first call, so anything recorded has yet to be repeated.
    fn is_patched(&mut self, matching: &MatchingInfo) -> bool {
        if matching.recorded.is_none() {
            self.emit(json!({"type": "memo", "key": PATCH, "lasting": true}), "");
        }
        matching.recorded.is_none() || matching.memos.contains_key(PATCH)
    }

    fn advance(&mut self, release: &Release, outside: &mut Outside) {
        while let Some(call) = self.program.calls.get(self.made.len()).copied()
            && (self.program.is_concurrent || self.pending.is_empty())
        {
            self.request(call, release, outside);
        }
        if self.pending.is_empty() && self.made.contains(&Call::Ship) {
            self.is_over = true;
            outside.results.clone_from(&self.results);
            self.emit(json!({"type": "done"}), "");
        } else if self.pending.is_empty() {
            outside.has_slept |= !outside.has_new_code;
            self.emit(json!({"type": "sleep", "request": 0, "key": "0/sleep/1", "ms": super::run::SLEEP_MS}), "");
        }
    }

    fn request(&mut self, call: Call, release: &Release, outside: &mut Outside) {
        self.made.push(call);
        let (request, name) = (self.made.len() as u64, call.name());
        let key = format!("0/step/{name}/{}", self.made.iter().filter(|it| it.name() == name).count());
        let amount = json!(["amount", call.argument(), false]);
        let mut signature = match (release.edit, outside.has_new_code) {
            (Edit::Varies, false) => json!({"arguments": [amount, ["time", 100, false]]}),
            (Edit::Varies, true) => {
                json!({"arguments": [amount, ["time", 100 + self.incarnation, false]], "varies": ["time"]})
            }
            (Edit::AddedField, true) => json!({"arguments": [amount, ["currency", 9, true]]}),
            (Edit::Opaque, _) => json!({"opaque": true, "order": (!self.pending.is_empty()).then_some("batch")}),
            _ => json!({"arguments": [amount]}),
        };
        signature["pauses"] = json!(release.pauses != (outside.has_new_code && release.edit == Edit::OtherSetting));
        let fits = |it: &Foreseen| {
            it.key == key && (json!(it.arguments) == signature["arguments"] || release.edit == Edit::Careless)
        };
        let foreseen = self.forecast.remove(&request).filter(|(it, _)| fits(it) && !self.program.is_concurrent);
        let header = json!({
            "type": "step", "request": request, "key": format!("{key}/1"), "name": name, "attempt": 1, "begin": call == Call::Mail,
            "preview": call.argument().to_string(),
            "call": {"idempotent": call != Call::Mail, "signature": signature, "ahead": true, "foreseen": foreseen.is_some()},
        });
        self.emit(header, "");
        self.pending.insert(request, (call, key));
        if let Some((_, result)) = foreseen {
            outside.foreseen += 1;
            self.conclude(request, &result, outside);
        } else {
            self.forecast.clear();
        }
    }

    /// Ends the step that was granted last, so that concurrent outcomes are not in the order of their requests.
    pub(super) fn perform(&mut self, outside: &mut Outside) {
        let (request, key) = self.running.pop_back().expect("a running step");
        let call = self.pending[&request].0;
        let effect = outside.effects.iter().position(|(its, _)| *its == key).unwrap_or_else(|| {
            outside.effects.push((key, call));
            outside.effects.len() - 1
        });
        let mut results = self.results.iter().copied().chain([(call, effect)]);
        outside.has_acted_wrongly |= results.any(|(call, effect)| outside.effects[effect].1 != call);
        let header =
            json!({"type": "complete", "request": request, "outcome": "ok", "content_type": "application/json"});
        self.emit(header, &effect.to_string());
    }

    fn emit(&mut self, header: Value, body: &str) {
        self.out.push_back((serde_json::from_value(header).expect("a frame"), body.to_owned().into()));
    }
}
