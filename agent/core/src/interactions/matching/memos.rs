//! Stores *memos*, the small values that an SDK asks the agent to keep for later replays of a role, and passes them to the role when it
//! restarts.

use std::collections::BTreeMap;

use rekindle_model::directive::OpenWaits;
use rekindle_model::interactions::ledger::{Decision, Dispute, Memo, ReplayNote, split_id};
use rekindle_model::journal::{BACKOFF_KEY, Event};
use rekindle_model::limits;
use rekindle_model::shared::SmallMap;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::FromWorker;
use rekindle_wire::matching::{CLOCK_MEMO, CODE_MEMO, EXPIRY_MEMO, MatchingInfo, PATCH_MEMO, Recorded, UNCHECKED_MEMO};

use super::matcher::Matcher;
use super::request::split_key;
use super::shown;
use crate::interactions::ledger::call_log::CallLog;
use crate::journal::{Env, Reporter, Track, Violation, digest};

const MAX_VALUE_BYTES: usize = 4096;
/// Of a role's lasting memos, of its other ones, and of its open keys. All go into the header of a `start` frame.
const MAX_TOTAL_BYTES: usize = 128 << 10;
/// Counted for each memo in addition to its text.
const ENTRY_BYTES: usize = 32;

/// The memo of a patch holds the place from which on it is true, as a round and a count. These are before and after every place.
const ALWAYS: &str = "0/0";
const NEVER: &str = "4294967295/0";

/// Handles a `memo` frame.
pub(crate) fn accept(
    (track, matcher): (&Track, &mut Matcher),
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
    frame: FromWorker,
) -> Result<(), Violation> {
    let FromWorker::Memo { key, value, lasting, disputed } = frame else { return Ok(()) };
    if key.len() > limits::KEY_BYTES || value.len() > MAX_VALUE_BYTES {
        return Err(Violation::Frame(format!(
            "a memo exceeds {} bytes of key or {MAX_VALUE_BYTES} of value",
            limits::KEY_BYTES
        )));
    }
    let memos = calls.state.replays_of(track.role).map(|it| &it.memos);
    if key == CODE_MEMO {
        matcher.build = Some(digest(&Payload::json(value)));
    } else if key == UNCHECKED_MEMO {
        calls.findings.unchecked.get_or_insert((track.role, value));
    } else if key == EXPIRY_MEMO {
        if track.recorded().is_none() {
            let note = ReplayNote::Replace { key, memo: Memo { value, position: Some(track.end()) } };
            calls.decide(Decision::Replay { role: track.role, note }, env, reporter);
        }
    } else if disputed {
        matcher.dispute = Some(Box::new((Dispute::Memo { key, value }, track.progress.position)));
    } else if !memos.is_some_and(|it| it.contains_key(&key)) {
        let own = memos.into_iter().flat_map(SmallMap::pairs).filter(|(key, _)| !shown::is_own(key));
        let similar = own.filter(|(_, memo)| memo.position.is_none() == lasting);
        if similar.map(|(key, memo)| ENTRY_BYTES + key.len() + memo.value.len()).sum::<usize>() > MAX_TOTAL_BYTES {
            let text = format!("its patches and other lasting memos exceed {MAX_TOTAL_BYTES} bytes");
            return if lasting { Err(Violation::Frame(text)) } else { Ok(()) };
        }
        let is_choice = key.starts_with(PATCH_MEMO) || key.starts_with(CLOCK_MEMO);
        let note = ReplayNote::Memo { key, memo: Memo { value, position: (!lasting).then(|| track.end()) } };
        calls.decide(Decision::Replay { role: track.role, note }, env, reporter);
        if is_choice {
            reporter.mark_choice();
        }
    }
    Ok(())
}

/// `messages` has the answers and the sends that the instance repeats.
///
/// The patches of the session's protocol become memos, so no SDK decides them, and all roles get the same answers.
pub(crate) fn info(
    (track, matcher): (&Track, &Matcher),
    env: &Env,
    calls: &CallLog,
    waits: &OpenWaits,
    messages: Recorded,
) -> MatchingInfo {
    let leftovers = calls.state.effects_of(track.role).into_iter().flat_map(|it| it.displaced.values());
    let owed = leftovers.filter(|it| it.is_owed() || it.is_loose).map(|it| it.key.as_str());
    let waits = waits.keys().filter(|id| !id.ends_with(BACKOFF_KEY)).map(|id| split_id(id).1);
    let mut last = BTreeMap::new();
    for key in matcher.open_keys().chain(owed).chain(waits).filter(|_| !Mutant::PatchPassesOpenRequests.is_injected()) {
        let (group, count) = split_key(key);
        let known = last.entry(group).or_insert((count, key));
        *known = (count, key).max(*known);
    }
    let mut bytes = 0;
    let keys = last.into_values().map(|(_, key)| key.to_owned()).take_while(|key| {
        bytes += key.len();
        bytes <= MAX_TOTAL_BYTES
    });
    let outputs = track.numbered_from(track.progress.position).filter(|(_, event)| **event == Event::Output).count();
    let recorded = Recorded { outputs, keys: keys.collect(), ..messages };
    let memos = calls.state.replays_of(track.role).into_iter().flat_map(|it| it.memos.pairs());
    let memos = memos.filter(|(key, _)| !shown::is_own(key));
    let answers = env.network.patches.iter();
    let answers =
        answers.map(|(name, is_on)| (format!("{PATCH_MEMO}{name}"), if *is_on { ALWAYS } else { NEVER }.to_owned()));
    MatchingInfo {
        memos: memos.map(|(key, memo)| (key.clone(), memo.value.clone())).chain(answers).collect(),
        unsigned: matcher.has_unsigned_steps(),
        build: matcher.build,
        recorded: Some(recorded).filter(|it| *it != Recorded::default()),
    }
}
