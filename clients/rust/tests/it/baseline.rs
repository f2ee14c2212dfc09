//! The public items of the compatibility baseline, ad7c4eb. A change that stops this file from compiling breaks programs.
//!
//! Add the items of a new release; never change or remove one. Matches and struct patterns are exhaustive on purpose,
//! because a program's may be.

use std::collections::HashSet;
use std::fmt::{Debug, Display};
use std::io::{self, BufReader, Stdin, Stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rekindle_worker::typed::{self, Connection, DeserializeOwned, Failure, Received, Serialize, Value};
use rekindle_worker::undoing::{Mark, Undoing, Undone};
use rekindle_worker::{
    Attempt, CHECKPOINT_LIMIT, Error, LINE_LIMIT, Limits, Message, Mode, OUTPUT_LIMIT, RESULT_LIMIT, Start, Worker,
};

type W = Worker<io::Empty, io::Sink>;
type Res<T> = Result<T, Error>;
type Outcome = Result<u8, Failure>;
type Act = fn(Attempt) -> Outcome;
type Read = fn() -> Outcome;
type Undo = fn(&Undone) -> Result<(), Failure>;

/// Asserts that each expression has its type.
macro_rules! types {
    ($($item:expr => $type:ty;)*) => { $(let _: $type = $item;)* };
}

/// Asserts that each type implements the traits.
macro_rules! implements {
    ($($type:ty: [$($bounds:tt)*];)*) => { $({ fn check<T: $($bounds)* + Debug + Send>() {} check::<$type>(); })* };
}

const _: fn() = || {
    types! {
        Worker::from_stdio => fn() -> Res<Worker<BufReader<Stdin>, Stdout>>;
        Worker::from_stdio => fn() -> Res<Worker>;
        W::new => fn(io::Empty, io::Sink) -> Res<W>;
        W::start => fn(&W) -> &Start;
        [W::session, W::role, W::state] => [fn(&W) -> &str; 3];
        [W::generation, W::incarnation, W::position, W::base, W::sent, W::done] => [fn(&W) -> u64; 6];
        W::next => fn(&W) -> &[String];
        W::mode => fn(&W) -> Mode;
        W::checkpoint => fn(&W) -> Res<Option<u8>>;
        W::checkpoint_path => fn(&W) -> Option<&Path>;
        W::limits => fn(&W) -> Limits;
        [W::stored, W::refused] => [fn(&W) -> Option<u64>; 2];
        W::send => fn(&mut W, &str, &str, &str) -> Res<()>;
        W::receive => fn(&mut W) -> Res<Message>;
        W::receive_from => fn(&mut W, &str) -> Res<Message>;
        [W::save_checkpoint, W::output, W::publish, W::log] => [fn(&mut W, &str) -> Res<()>; 4];
        W::save_checkpoint_file => fn(&mut W, &Path) -> Res<()>;
        W::at_border => fn(&mut W, &str) -> Res<bool>;
        W::ask_at_border => fn(&mut W) -> Res<bool>;
        W::step => fn(&mut W, &str, Act) -> Outcome;
        [W::idempotent_step, W::input] => [fn(&mut W, &str, Read) -> Outcome; 2];
        W::sleep => fn(&mut W, &str, Duration) -> Res<()>;
        W::alive => fn(&mut W) -> Res<()>;
        Message::decode => fn(Message) -> Res<u8>;
        Message::expect => fn(Message, &str) -> Res<u8>;
        Undoing::begin => fn(&mut W, Mark, Undo) -> Result<Undoing, Failure>;
        Undoing::step => fn(&mut Undoing, &mut W, &str, &str, Act) -> Outcome;
        Undoing::settle => fn(&mut Undoing, &mut W, bool, Undo) -> Result<Mark, Failure>;
    }
};

const _: fn() = || {
    type C = Connection;
    types! {
        C::from_stdio => fn() -> Res<C>;
        C::new => fn(io::Empty, io::Sink) -> Res<C>;
        C::start => fn(&C) -> &typed::Start;
        [C::role, C::state] => [fn(&C) -> &str; 2];
        C::step => fn(&mut C, &str, Act) -> Outcome;
        [C::idempotent_step, C::input] => [fn(&mut C, &str, Read) -> Outcome; 2];
        C::sleep => fn(&mut C, &str, Duration) -> Res<()>;
        [C::output, C::publish, C::log] => [fn(&mut C, &str) -> Res<()>; 3];
        C::alive => fn(&mut C) -> Res<()>;
        C::check_mode => fn(&C, typed::Mode) -> Res<()>;
        C::restore => fn(&C, &mut u8) -> Res<()>;
        C::at_border => fn(C, &&'static str) -> Res<C>;
        C::send => fn(C, &str, &str, &str) -> Res<C>;
        C::receive => fn(C) -> Res<(Received, C)>;
        C::unknown_state => fn(&C) -> typed::Error;
        Received::event => fn(&Received) -> &str;
        Received::decode => fn(Received) -> Res<u8>;
        Received::unexpected => fn(&Received) -> Error;
        |failure| failure => fn(Failure) -> Box<dyn std::error::Error + Send + Sync>;
    }
    implements! {
        Error: [std::error::Error + From<io::Error> + Sync];
        Worker: [Sync];
        Connection: [Sized];
        Received: [Sync];
        Message: [Clone + Eq + DeserializeOwned];
        Start: [Clone + Eq + DeserializeOwned];
        Limits: [Copy + Eq + Default + DeserializeOwned];
        Mode: [Copy + Eq + Display + DeserializeOwned];
        HashSet<Mode>: [Eq];
        Attempt: [Copy + Eq];
        Undone: [Clone + Eq];
        Mark: [Clone + Eq + Default + Serialize + DeserializeOwned];
        Undoing: [Default];
    }
};

const _: fn(Start, Message, Undone) = |start, Message { from, label, payload }, undone| {
    let Undone { key, about, result, attempt } = undone;
    let (Attempt::First | Attempt::Unknown) = attempt;
    let (Mode::Restart | Mode::Checkpoint | Mode::Stateless | Mode::Replay) = start.mode;
    types! {
        [start.session, start.role, start.state, from, label, key] => [String; 6];
        [start.incarnation, start.position, start.base, start.sent, start.limits.checkpoint_file] => [u64; 5];
        [start.next, start.roles] => [Vec<String>; 2];
        [start.limits.line, start.limits.checkpoint] => [usize; 2];
        start.wanted_by_ms => Option<u64>;
        start.checkpoint_path => Option<PathBuf>;
        [start.checkpoint, payload, about] => [Value; 3];
        result => Option<Value>;
    }
};

const _: fn(Error) = |error| match error {
    Error::Closed => {}
    Error::Stopped { why } | Error::Outdated { why } => drop::<String>(why),
    Error::Io(source) => drop::<io::Error>(source),
    Error::BadLine { line, reason } => drop::<[String; 2]>([line, reason]),
    Error::UnexpectedLabel { expected, from, label } => drop::<[String; 3]>([expected, from, label]),
    Error::Decode { what, source } | Error::Encode { what, source } => {
        drop::<(String, serde_json::Error)>((what, source));
    }
    Error::MessageTooLarge { to, label, bytes, limit } => {
        drop::<([String; 2], [usize; 2])>(([to, label], [bytes, limit]));
    }
    Error::CheckpointTooLarge { bytes, limit } => drop::<Vec<u64>>(vec![bytes, limit]),
    Error::TooLarge { what, bytes, limit } => drop::<(String, [usize; 2])>((what, [bytes, limit])),
};

#[test]
fn no_limit_is_lower_than_in_the_baseline() {
    let limits: [usize; 4] = [LINE_LIMIT, CHECKPOINT_LIMIT, OUTPUT_LIMIT, RESULT_LIMIT];
    assert!(limits.into_iter().zip([1 << 20, 64 << 10, 64 << 10, 64 << 10]).all(|(now, then)| now >= then));
}
