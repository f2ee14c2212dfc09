//! Compensation: wherever processes crash, the remaining side effects match the path that the role finally took.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, ErrorKind, Read, Write};

use rekindle_worker::undoing::{Mark, Undoing, Undone};
use rekindle_worker::{Attempt, Error, Worker};
use serde_json::{Value, json};

/// A fake agent that outlives the role's processes. Each process crashes when it writes line number `dies_at`.
#[derive(Default)]
struct Supervisor {
    /// The result of each step; `None` if the step started but recorded no result.
    steps: BTreeMap<String, Option<Value>>,
    /// The latest checkpoint and its position.
    saved: (Value, u64),
    sent: Vec<Value>,
    done: u64,
    answers: VecDeque<u8>,
    lines: usize,
    dies_at: usize,
}

struct End<'a>(&'a RefCell<Supervisor>);

impl Read for End<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.borrow_mut().answers.read(buffer)
    }
}

impl Write for End<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut supervisor = self.0.borrow_mut();
        supervisor.lines += 1;
        if supervisor.lines == supervisor.dies_at {
            return Err(ErrorKind::BrokenPipe.into());
        }
        supervisor.take(&serde_json::from_slice(line).expect("a line of JSON"));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Supervisor {
    fn say(&mut self, line: &Value) {
        self.answers.extend(format!("{line}\n").into_bytes());
    }

    fn take(&mut self, line: &Value) {
        let key = line["key"].as_str().unwrap_or_default().to_owned();
        match line["type"].as_str() {
            Some("send") => {
                self.sent.push(line["payload"].clone());
                self.done += 1;
            }
            Some("checkpoint") => self.saved = (line["data"].clone(), self.done),
            Some("step") => {
                let answer = match self.steps.insert(key.clone(), None) {
                    None => json!({"type": "step", "key": key, "state": "new"}),
                    Some(None) => json!({"type": "step", "key": key, "state": "unknown"}),
                    Some(Some(result)) => {
                        let answer = json!({"type": "step", "key": key, "state": "done", "result": result});
                        self.steps.insert(key, Some(result));
                        answer
                    }
                };
                self.say(&answer);
            }
            Some("result") => {
                self.steps.insert(key, Some(line["data"].clone()));
                self.say(&json!({"type": "remembered"}));
            }
            other => panic!("a line of type {other:?}"),
        }
    }

    /// Starts a new process from the latest checkpoint.
    fn start(&mut self, dies_at: usize) {
        let (saved, done) = self.saved.clone();
        (self.lines, self.dies_at, self.done) = (0, dies_at, done);
        self.sent.truncate(usize::try_from(done).expect("small"));
        self.answers.clear();
        let start = json!({
            "type": "start", "session": "s", "role": "B", "incarnation": 1, "position": done, "base": done, "state": "1", "next": [],
            "roles": [], "mode": "checkpoint", "checkpoint": saved
        });
        self.say(&start);
    }
}

/// For each order, the number of charges minus the number of refunds.
type Bank = RefCell<BTreeMap<u64, i64>>;

fn undo(bank: &Bank, step: &Undone) {
    let order = step.about.as_u64().expect("the number of an order");
    let mut bank = bank.borrow_mut();
    let charged = bank.entry(order).or_default();
    // If the outcome is unknown, check the bank's balance before refunding.
    if (step.result.is_some() && step.attempt == Attempt::First) || *charged > 0 {
        *charged -= 1;
    }
}

/// Charges for these orders. Order 0 stands for a sold-out item, and is not charged.
fn play(supervisor: &RefCell<Supervisor>, bank: &Bank, orders: [u64; 3], saves: bool) -> Result<(), Error> {
    let mut worker = Worker::new(BufReader::new(End(supervisor)), End(supervisor))?;
    let undo = |step: &Undone| {
        undo(bank, step);
        Ok::<_, Error>(())
    };
    let (rounds, mark): (usize, Mark) = worker.checkpoint()?.unwrap_or_default();
    let mut undoing = Undoing::begin(&mut worker, mark, undo)?;
    for (round, order) in orders.into_iter().enumerate().skip(rounds) {
        if order > 0 {
            undoing.step(&mut worker, &format!("charge-{order}"), &order, |attempt| {
                let mut bank = bank.borrow_mut();
                let charged = bank.entry(order).or_default();
                if attempt == Attempt::First || *charged == 0 {
                    *charged += 1;
                }
                Ok::<_, Error>(order)
            })?;
        }
        worker.send("A", "paid", &order)?;
        if saves {
            let mark = undoing.settle(&mut worker, false, undo)?;
            worker.save_checkpoint(&(round + 1, mark))?;
        }
    }
    undoing.settle(&mut worker, true, undo)?;
    Ok(())
}

/// Crashes processes at these line numbers, and checks the charges. Returns how many lines the last process wrote, which completes.
fn holds(deaths: [usize; 2], saves: bool) -> usize {
    let (supervisor, bank) = (RefCell::new(Supervisor::default()), Bank::default());
    let ways = [[1, 2, 3], [1, 0, 3], [0, 2, 0]];
    for (way, dies_at) in ways.into_iter().zip(deaths.into_iter().filter(|line| *line > 0).chain([0])) {
        supervisor.borrow_mut().start(dies_at);
        assert_eq!(play(&supervisor, &bank, way, saves).is_err(), dies_at > 0);
    }
    let mut paid: Vec<u64> = supervisor.borrow().sent.iter().filter_map(Value::as_u64).filter(|it| *it > 0).collect();
    paid.sort_unstable();
    let charged: Vec<u64> = bank
        .borrow()
        .iter()
        .flat_map(|(order, count)| std::iter::repeat_n(*order, usize::try_from(*count).expect("no more is given back")))
        .collect();
    assert_eq!(charged, paid, "deaths at {deaths:?}, saves {saves}");
    supervisor.borrow().lines
}

#[test]
fn side_effects_match_the_final_path_for_every_crash_point() {
    for saves in [true, false] {
        for first in 1..=holds([0, 0], saves) {
            for second in 1..=holds([first, 0], saves) {
                holds([first, second], saves);
            }
        }
    }
}
