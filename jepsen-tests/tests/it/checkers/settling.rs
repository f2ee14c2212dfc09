//! Resolving unknown outcomes from the log.

use rekindle_jepsen::checkers::linearizable;
use rekindle_jepsen::checkers::names::{Answer, Call, Names};
use rekindle_jepsen::checkers::settling::{Change, ChangeKind, Log};
use rekindle_jepsen::history::Operation;
use rekindle_jepsen::history::Outcome::{self, Failed, Known, Unknown};

use crate::{accepts, cancel, get, operation, rejects, start};

type Asked = Operation<Call, Answer>;

/// A log whose entries were all observed at time 15.
fn log(entries: &[(u64, ChangeKind)]) -> Log {
    let change =
        |(index, deed): &(u64, ChangeKind)| Change { index: *index, name: "n".to_owned(), deed: *deed, seen: 15 };
    Log { changes: entries.iter().map(change).collect(), whole_since: 0 }
}

fn outcomes(log: &Log, history: &[Asked]) -> Vec<Outcome<Answer>> {
    log.settle(history).into_iter().map(|asked| asked.outcome).collect()
}

#[test]
fn the_log_resolves_an_unknown_outcome() {
    let history = |seen| [operation(0, start(0), Unknown, (0, 10)), operation(1, get(), Known(seen), (20, 30))];
    let judge = |history: &[Asked]| linearizable::check(&Names, history, |call| call.name().to_owned());
    let (without, with) = (log(&[]), log(&[(5, ChangeKind::Started)]));
    for (seen, fits, fits_not) in [(Answer::SeenOpen, &with, &without), (Answer::Absent, &without, &with)] {
        accepts(&judge(&history(seen)));
        accepts(&judge(&fits.settle(&history(seen))));
        rejects(&judge(&fits_not.settle(&history(seen))), "");
    }
}

#[test]
fn an_entry_is_attributed_to_its_acknowledged_or_only_possible_requester() {
    let log = log(&[(5, ChangeKind::Started)]);
    let unknown = |client, invoked| operation(client, start(0), Unknown, (invoked, invoked + 10));
    let heard = operation(9, start(0), Known(Answer::Started), (0, 10));
    let found = operation(9, start(0), Known(Answer::Found), (0, 10));
    assert_eq!(outcomes(&log, &[unknown(0, 0), heard.clone()]), [Failed, Known(Answer::Started)]);
    assert_eq!(outcomes(&log, &[unknown(0, 0), found.clone()]), [Unknown, Known(Answer::Found)]);
    let indexes: Vec<_> = log.settle(&[found, heard]).iter().map(|asked| asked.index).collect();
    assert_eq!(indexes, [None, Some(5)]);
    assert_eq!(outcomes(&log, &[unknown(0, 0), unknown(1, 0)]), [Unknown, Unknown]);
    assert_eq!(outcomes(&log, &[unknown(0, 0), unknown(1, 16)]), [Known(Answer::Started), Failed]);
    assert_eq!(log.settle(&[unknown(0, 0)])[0].index, Some(5));
}

#[test]
fn nothing_is_concluded_where_the_log_is_incomplete() {
    let log = Log { whole_since: 5, ..log(&[]) };
    let history = [operation(0, cancel(), Unknown, (0, 10)), operation(1, cancel(), Unknown, (5, 10))];
    assert_eq!(outcomes(&log, &history), [Unknown, Failed]);
    accepts(&log.check(&[operation(0, start(0), Known(Answer::Started), (0, 10))]));
}

#[test]
fn a_log_that_contradicts_the_responses_is_rejected() {
    let started = |outcome| [operation(0, start(0), outcome, (0, 10))];
    let heard = started(Known(Answer::Started));
    accepts(&log(&[(5, ChangeKind::Started)]).check(&heard));
    rejects(&log(&[(5, ChangeKind::Started), (6, ChangeKind::Cancelled)]).check(&heard), "Cancelled by entry 6");
    rejects(&log(&[]).check(&started(Known(Answer::Found))), "the log has no such entry");
    rejects(&log(&[]).check(&heard), "the log has no such entry");
    rejects(&log(&[(5, ChangeKind::Started), (6, ChangeKind::Started)]).check(&heard), "twice, by the entries 5 and 6");
    rejects(
        &log(&[(5, ChangeKind::Started), (4, ChangeKind::Cancelled)]).check(&heard),
        "entry 4 is delivered after entry 5",
    );
    rejects(&log(&[(5, ChangeKind::Started)]).check(&started(Failed)), "no client request");
}
