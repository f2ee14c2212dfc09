//! Moving history to the blob store, mixed with starts, deletions, erasures, expiry and commands that are late, repeated or lost.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;

use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Archive, Command, Erasure};
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::reply::{EntryReply, Reply};
use rekindle_model::session::saved::Saved;
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::blobs::{Name, Reference};
use rekindle_model::values::payload::Payload;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history::{self, Draft, Finished, Page, Segment, tombstone};

use super::{KEEP_MS, Node, control, random_command, start_command};
use crate::rules::flow::cluster::{Random, seeds};

/// The encoded segments.
type BlobStore = BTreeMap<Name, Vec<u8>>;

fn store(draft: Draft, blobs: &mut BlobStore) -> Archive {
    let name = (0..=u64::MAX).map(|nonce| draft.name(nonce)).find(|it| !blobs.contains_key(it));
    let name = name.expect("an unused name");
    blobs.insert(name, draft.segment.encode());
    let (cluster, content_type) = ("c".to_owned(), String::new());
    draft.into_command(Reference { cluster, name, content_type, bytes: 0, hash: [0; 32] })
}

/// A text that only the session with this generation has.
fn marker(session: Generation) -> String {
    format!("<value of {session}>")
}

impl Node {
    /// The leader's command for the finished session with this id, if there is one. It uploads the rest of the session's segment.
    fn plan_erasure(&self, id: &str, blobs: &mut BlobStore) -> Option<Erasure> {
        let finished = self.records.0.get(&history::finished_key(&SessionId(id.to_owned())))?;
        let finished: Finished = history::decode(finished).expect("an index entry");
        let session = finished.generation;
        let summary: Summary = history::decode(&self.records.0[&history::summary_key(session)]).expect("a summary");
        let reference = history::segment_of(self.records.0.get(&history::details_key(session))?);
        let others = reference.and_then(|reference| {
            let segment = history::decode(&blobs[&reference.name]).expect("a segment");
            let get = |key: &[u8]| Ok::<_, Infallible>(self.records.0.get(key));
            let Ok(draft) = Draft::remainder(segment, &reference, &[session].into(), get);
            draft.map(|draft| store(draft, blobs))
        });
        Some(Erasure { sessions: vec![tombstone(&summary, &finished)], others })
    }

    /// The segments to which a session refers. The confirmation of an erasure deletes the others.
    fn used_segments(&self) -> BTreeSet<Name> {
        self.records.0.values().filter_map(|value| history::segment_of(value)).map(|it| it.name).collect()
    }

    /// One pass of the leader over the history, in pages of three records.
    fn upload(&self, cutoff: EntryTime, blobs: &mut BlobStore) -> Vec<Command> {
        let (mut commands, mut first) = (Vec::new(), Some(Generation(0)));
        while let Some((from, to)) = first.map(Page::keys) {
            let records: Vec<_> = self.records.0.range(from..to).take(3).map(|(key, it)| (key.clone(), it)).collect();
            let Ok(page) = Page::read(&records, cutoff, |key| Ok::<_, Infallible>(self.records.0.get(key)));
            for draft in page.drafts {
                commands.push(Command::Archive(Box::new(store(draft, blobs))));
            }
            first = page.next;
        }
        commands
    }

    fn archive(&mut self, cutoff: EntryTime, blobs: &mut BlobStore) {
        for command in self.upload(cutoff, blobs) {
            assert_eq!(self.commit(command), EntryReply::Engine(Reply::Done));
        }
    }

    fn collect_garbage(&self, blobs: &mut BlobStore) {
        let get = |key: &[u8]| Ok::<_, ()>(self.records.0.get(key));
        for name in self.machine.state().apps().garbage(blobs.keys().copied().collect(), get) {
            blobs.remove(&name);
        }
    }

    /// Every finished session that is not erased, as a client reads it.
    fn sessions(&self, blobs: &BlobStore) -> BTreeMap<Generation, (Details, Option<Saved>)> {
        let read = |session| {
            let details = &self.records.0[&history::details_key(session)];
            let journals = self.records.0.get(&history::journals_key(session));
            let Some(reference) = history::segment_of(details) else {
                let journals = journals.map(|it| history::decode(it).expect("journals"));
                return (history::decode(details).expect("details"), journals);
            };
            assert_eq!(journals, None);
            let segment: Segment = history::decode(&blobs[&reference.name]).expect("a segment");
            let details = segment.details(session).expect("details").expect("the session is in its segment");
            (details, segment.journals(session).expect("journals"))
        };
        let sessions = self.records.0.keys().filter_map(|key| history::summary_generation(key));
        sessions.filter(|it| self.records.0.contains_key(&history::details_key(*it))).map(|it| (it, read(it))).collect()
    }

    fn archived(&self) -> usize {
        self.records.0.values().filter(|value| history::segment_of(value).is_some()).count()
    }

    /// The size of the records that the budget counts.
    fn stored_bytes(&self) -> u64 {
        self.records.0.range(..vec![2]).map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}

#[test]
fn sessions_read_the_same_whenever_they_are_archived() {
    let mut archived = 0;
    for seed in seeds() {
        let (mut node, mut plain, mut random) = (Node::new(Level::HIGHEST), Node::new(Level::HIGHEST), Random(seed));
        let (mut blobs, mut uploaded) = (BlobStore::new(), VecDeque::new());
        for _ in 0..100 {
            node.now.0 += random.below(1_000);
            plain.now = node.now;
            match random.below(6) {
                0 => uploaded.extend(node.upload(EntryTime(node.now.0.saturating_sub(2_000)), &mut blobs)),
                1 => {
                    let Some(command) = uploaded.pop_front() else { continue };
                    if random.below(3) == 0 {
                        uploaded.push_back(command.clone());
                    }
                    node.commit(command);
                    plain.index += 1;
                }
                _ => {
                    let command = random_command(&mut random);
                    assert_eq!(node.commit(command.clone()), plain.commit(command), "seed {seed}");
                }
            }
            node.collect_garbage(&mut blobs);
            assert_eq!(node.sessions(&blobs), plain.sessions(&blobs), "seed {seed}");
            assert_eq!(node.totals(), (plain.totals().0, node.stored_bytes()), "seed {seed}");
            archived += node.archived();
        }
        node.now.0 += 2 * KEEP_MS;
        node.expire();
        node.collect_garbage(&mut blobs);
        assert_eq!((node.totals(), node.records.0.len(), blobs.len()), ((0, 0), 0, 0), "seed {seed}");
    }
    assert!(archived > 0);
}

/// The node that erases must answer and expire like one that does not, and lose exactly the values of the erased sessions.
#[test]
fn an_erasure_removes_the_values_of_its_sessions_and_changes_nothing_else() {
    let (mut moved, mut skipped) = (0, 0);
    for seed in seeds() {
        let (mut node, mut plain, mut random) = (Node::new(Level::HIGHEST), Node::new(Level::HIGHEST), Random(seed));
        let (mut blobs, mut planned, mut erased) = (BlobStore::new(), None::<Erasure>, BTreeSet::new());
        for _ in 0..200 {
            node.now.0 += random.below(500);
            plain.now = node.now;
            // The leader does not archive during an erasure. Any other command may come between its plan and its entry.
            match (random.below(12), planned.clone()) {
                (0, None) => node.archive(node.now, &mut blobs),
                (1..4, None) => planned = node.plan_erasure(&format!("s{}", random.below(12)), &mut blobs),
                (0..2, Some(erasure)) => {
                    let session = erasure.sessions[0].generation;
                    moved += usize::from(erasure.others.is_some());
                    skipped += usize::from(!node.sessions(&blobs).contains_key(&session));
                    assert_eq!(node.commit(Command::Erase(Box::new(erasure))), EntryReply::Engine(Reply::Done));
                    assert_eq!(node.machine.state().apps().history().last_erasure(), node.index, "seed {seed}");
                    erased.insert(session);
                    planned.take_if(|_| random.below(3) > 0);
                    node.restore();
                }
                _ => {
                    let mut command = random_command(&mut random);
                    if let Command::Start(start) = &mut command {
                        let text = marker(Generation(node.index + 1));
                        start.input = Payload::json(format!("\"{text}\""));
                        start.labels.insert("customer".to_owned(), text.clone());
                        start.flow.key = text;
                    }
                    assert_eq!(node.commit(command.clone()), plain.commit(command), "seed {seed}");
                }
            }
            plain.index = node.index;
            if planned.is_none() {
                node.collect_garbage(&mut blobs);
            }
            let mut expected = plain.sessions(&blobs);
            expected.retain(|session, _| !erased.contains(session));
            assert_eq!(node.sessions(&blobs), expected, "seed {seed}");
            assert_eq!(node.totals(), (plain.totals().0, node.stored_bytes()), "seed {seed}");
            let mut files = vec![node.machine.state().snapshot()];
            files.extend(node.used_segments().iter().map(|name| blobs[name].clone()));
            files.extend(node.records.0.values().cloned());
            let stored = String::from_utf8_lossy(&files.concat()).into_owned();
            assert!(expected.keys().all(|it| stored.contains(&marker(*it))), "seed {seed}");
            for session in &erased {
                assert!(!stored.contains(&marker(*session)), "seed {seed}: {session} is left");
            }
        }
        node.now.0 += 2 * KEEP_MS;
        node.expire();
        node.collect_garbage(&mut blobs);
        assert_eq!((node.totals(), node.records.0.len(), blobs.len()), ((0, 0), 0, 0), "seed {seed}");
    }
    assert!(moved > 0 && skipped > 0, "{moved} rewrote a segment, and {skipped} came too late");
}

#[test]
fn a_session_is_archived_by_the_time_at_which_it_finished() {
    let (mut node, mut blobs) = (Node::new(Level::HIGHEST), BlobStore::new());
    node.commit(start_command("slow"));
    node.run("early");
    let cutoff = node.now;
    node.now.0 += 1;
    node.commit(control("slow", Action::Terminate));
    node.run("late");
    node.archive(cutoff, &mut blobs);
    assert_eq!(node.archived(), 1);
    node.archive(node.now, &mut blobs);
    assert_eq!(node.archived(), 3);
    assert_eq!(node.upload(node.now, &mut blobs), []);
    assert_eq!(node.commit(start_command("early")), EntryReply::Engine(Reply::Started { created: false }));
}

#[test]
fn a_command_with_outdated_lookups_leaves_its_sessions_to_the_next_pass() {
    let (mut node, mut blobs) = (Node::new(Level::HIGHEST), BlobStore::new());
    node.run("a");
    let command = node.upload(node.now, &mut blobs).remove(0);
    let (early, _) = node.propose(EntryCommand::Engine(command), None);
    node.run("b");
    node.run("c");
    node.apply(&early);
    assert_eq!(node.archived(), 0);
    node.archive(node.now, &mut blobs);
    assert_eq!((node.archived(), node.totals().1), (3, node.stored_bytes()));
}

#[test]
fn sessions_of_level_5_are_archived_once_their_index_has_moved() {
    let (mut node, mut blobs) = (Node::new(Level(5)), BlobStore::new());
    node.run("old");
    let before = node.sessions(&blobs);
    node.apply(&node.entry(EntryCommand::RaiseLevel { to: Level::HIGHEST }));
    assert_eq!(node.upload(node.now, &mut blobs), []);
    node.expire();
    node.archive(node.now, &mut blobs);
    assert_eq!((node.archived(), node.sessions(&blobs)), (1, before));
}
