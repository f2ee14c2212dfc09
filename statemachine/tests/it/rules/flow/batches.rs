//! Stopping sessions share entries.

use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::ids::{RequestId, SessionId};
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_state::entry::EntryCommand;

use super::cluster::{Cluster, spec, start};
use crate::fixture::machine_at;

type Proposal = (Option<RequestId>, EntryCommand);

const DONE: EntryReply = EntryReply::Engine(Reply::Done);
const STALE: EntryReply = EntryReply::Rejected(Rejection::Refused(Refusal::StaleLookup));

fn running(count: u8) -> Cluster {
    let mut cluster = Cluster::new(spec(None, RevisionSpec::default()));
    for number in 0..count {
        cluster.start(start(&number.to_string(), "", 0)).expect("started");
    }
    cluster.schedule();
    cluster
}

fn cancel(number: u8) -> Proposal {
    let command = Command::Control { id: SessionId(number.to_string()), action: Action::Cancel, reason: String::new() };
    (Some(RequestId([number; 16])), EntryCommand::Engine(command))
}

fn finish(cluster: &Cluster, number: u8) -> Proposal {
    let session = cluster.session(&number.to_string());
    let records = vec![Record::Finish { result: None }];
    let report = Report { session: session.generation, epoch: session.placement.epoch, sequence: 1, records };
    (None, EntryCommand::Engine(Command::Report(report)))
}

fn commit(cluster: &mut Cluster, joined: Vec<Proposal>) -> Vec<EntryReply> {
    joined.into_iter().map(|(_, command)| cluster.commit(command)).collect()
}

#[test]
fn a_hundred_cancellations_take_two_entries_for_each_stage() {
    let mut cluster = running(100);
    let expected = [EntryReply::Batch(vec![DONE; 64]), EntryReply::Batch(vec![DONE; 36])];
    let early: Vec<_> = (0..100).map(|number| finish(&cluster, number)).collect();
    assert_eq!(cluster.machine.join(early.clone()), early, "sessions that do not stop share no entry");

    let joined = cluster.machine.join((0..100).map(cancel).collect());
    assert_eq!(commit(&mut cluster, joined), expected);
    assert!(cluster.sessions().all(|session| session.lifecycle.is_stopping()));
    cluster.restart_agent();
    let host = Some(cluster.host.clone());
    let wake = |session| (None, EntryCommand::Engine(Command::Wake { session, host: host.clone() }));
    let joined = cluster.machine.join(cluster.sessions().map(|session| wake(session.generation)).collect());
    assert_eq!(commit(&mut cluster, joined), expected);
    let joined = cluster.machine.join((0..100).map(|number| finish(&cluster, number)).collect());
    assert_eq!(commit(&mut cluster, joined), expected);
    assert_eq!(cluster.machine.state().apps().unfinished(), 0);
    cluster.restore();
}

#[test]
fn the_order_stays_and_a_session_is_in_a_batch_only_once() {
    let cluster = running(4);
    let expire = (None, EntryCommand::Engine(Command::Expire));
    let commands = vec![cancel(0), cancel(1), cancel(1), expire.clone(), cancel(2), cancel(9), cancel(3)];
    let joined = cluster.machine.join(commands.clone());
    assert!(matches!(&joined[0], (None, EntryCommand::Batch { members }) if members.len() == 2));
    assert_eq!(joined[1..], [cancel(1), expire, cancel(2), cancel(9), cancel(3)]);
    assert_eq!(machine_at(Level::LOWEST_SERVED).join(commands.clone()), commands);
}

#[test]
fn a_repeated_member_does_not_cancel_the_next_session_with_its_id() {
    let mut cluster = running(2);
    let joined = cluster.machine.join(vec![cancel(0), cancel(1)]);
    commit(&mut cluster, joined.clone());
    cluster.control("0", Action::Terminate);
    cluster.start(Start { reuses_finished: true, ..start("0", "", 0) }).expect("started");
    assert_eq!(commit(&mut cluster, joined), [EntryReply::Batch(vec![DONE; 2])]);
    assert!(!cluster.session("0").lifecycle.is_stopping());
}

#[test]
fn a_member_whose_session_has_finished_meanwhile_is_repeated_alone() {
    let mut cluster = running(2);
    let joined = cluster.machine.join(vec![cancel(0), cancel(1)]);
    cluster.control("0", Action::Terminate);
    assert_eq!(commit(&mut cluster, joined), [EntryReply::Batch(vec![STALE, DONE])]);
}

#[test]
fn a_batch_starts_at_most_one_session() {
    let mut cluster = running(2);
    commit(&mut cluster, vec![cancel(0), cancel(1)]);
    let joined = cluster.machine.join(vec![finish(&cluster, 0), finish(&cluster, 1)]);
    for id in ["0", "1"] {
        let signal = Some(Box::new(Delivery { name: "again".to_owned(), ..Delivery::default() }));
        cluster.start(Start { signal, reuses_finished: true, ..start(id, "", 0) }).expect("buffered");
    }
    assert_eq!(commit(&mut cluster, joined), [EntryReply::Batch(vec![DONE, STALE])]);
    let repeated = finish(&cluster, 1);
    assert_eq!(commit(&mut cluster, vec![repeated]), [DONE]);
    assert_ne!(cluster.session("0").generation, cluster.session("1").generation);
    assert!(cluster.sessions().all(|session| !session.lifecycle.is_stopping()));
}
