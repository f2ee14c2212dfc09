//! The talk's two charts as bars of text: the crawler under more and more crashes, and the three message-passing benchmarks.

use std::fmt::Write as _;

use rekindle_console::terminal::output::columns;

use super::BUILD;
use super::cells::{CHECKPOINT_EVERY, Cell, Contender, crashes_text};
use crate::strategies::report::name;
use crate::strategies::workload::Kind;

/// The length of a chart's longest bar, in characters.
const BAR_WIDTH: f64 = 40.0;

pub(super) fn text(cells: &[Cell]) -> String {
    let runs = cells.iter().map(|cell| cell.runs).max().unwrap_or(0);
    let erlang = if cells.iter().any(|cell| cell.erlang.is_some()) {
        "a supervisor restarts every gen_server from the start, and stores nothing"
    } else {
        "not measured, because `erlc` is not installed"
    };
    let mut text = format!(
        "4. Time to finish, on the {BUILD} build\n\n\
         Erlang one_for_all  {erlang}\n\
         restart all         the same with processes on plain pipes, which are started on the clock\n\
         recovery line       nondeterministic roles; those that the recovery line names restart from the start\n\
         with checkpoints    the same, but they resume at a checkpoint, which they save every {CHECKPOINT_EVERY} events\n\
         steps               the default: each piece of work is a recorded step, and the crashed role replays alone\n\
         steps in Python     the same, with roles in Python instead of Rust\n\
         limit               computed: a crash loses only the interrupted work, and nothing else takes any time\n\n\
         A bar with crashes is the mean of {runs} runs, whose seeded crashes are the same for all. An event is a send or a receive.\n"
    );
    for (title, is_crawler) in [("The web crawler", true), ("The message-passing benchmarks", false)] {
        let shown: Vec<&Cell> = cells.iter().filter(|cell| (cell.workload == Kind::Crawler) == is_crawler).collect();
        for size in shown.chunk_by(|one, other| one.unit_ms == other.unit_ms) {
            let _ = write!(text, "\n{title}, with {} ms per unit of work\n{}", size[0].unit_ms, chart(size));
        }
    }
    text
}

fn chart(cells: &[&Cell]) -> String {
    let means = |cell: &Cell| Contender::ALL.map(|contender| cell.of(contender).map(|mean| (contender, mean)));
    let longest = cells.iter().flat_map(|cell| means(cell)).flatten().map(|(_, mean)| mean.ms).fold(1.0, f64::max);
    let mut rows = Vec::new();
    for cell in cells {
        rows.push(Vec::new());
        let mut heading = format!("{}, {}", name(cell.workload), crashes_text(cell.crashes));
        for (contender, mean) in means(cell).into_iter().flatten() {
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "at most BAR_WIDTH")]
            let bar = "█".repeat((BAR_WIDTH * mean.ms / longest).round() as usize);
            let redone = match contender {
                _ if cell.crashes == 0 => String::new(),
                Contender::Limit => String::new(),
                Contender::Steps | Contender::PythonSteps => format!("{:3.0} steps redone", mean.redone),
                _ => format!("{:3.0} events redone", mean.redone),
            };
            let time = format!("{:5.0} ms", mean.ms);
            rows.push(vec![std::mem::take(&mut heading), contender.label().to_owned(), bar, time, redone]);
        }
    }
    columns(&rows)
}
