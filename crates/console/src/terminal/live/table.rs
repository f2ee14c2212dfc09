//! Renders the table: one line per role, as far as it fits the terminal.

use std::time::{Duration, SystemTime};

use rekindle_proto::convert::closed::{SessionPhase, WireEnum};
use rekindle_proto::v1;
use unicode_width::UnicodeWidthChar;

use crate::terminal::output::{Tone, paint, shown};

/// A terminal's size, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) width: usize,
    pub(super) height: usize,
}

/// Lines reserved for events above the table.
const EVENT_LINES: usize = 4;
const COLUMN_GAP: usize = 2;

/// A column: its heading, its minimum width, and its rank for being dropped when space is short.
struct Column {
    heading: &'static str,
    least: usize,
    rank: u8,
    cell: fn(&RoleRow<'_>) -> String,
}

const COLUMNS: [Column; 8] = [
    Column { heading: "ROLE", least: 12, rank: 0, cell: |role| role.role.name.clone() },
    Column { heading: "HOST", least: 8, rank: 5, cell: |role| role.role.agent.clone() },
    Column { heading: "PROCESS", least: 8, rank: 6, cell: process },
    Column { heading: "AT", least: 8, rank: 2, cell: position },
    Column { heading: "MAY DO NEXT", least: 12, rank: 3, cell: next },
    Column { heading: "WAITS FOR", least: 16, rank: 1, cell: waits },
    Column { heading: "RESTARTS", least: 8, rank: 4, cell: restarts },
    Column { heading: "LAST FAILURE", least: 16, rank: 7, cell: failure },
];

/// One role, in its session.
struct RoleRow<'a> {
    session: &'a v1::Session,
    role: &'a v1::Role,
}

fn of_now(seen: &RoleRow<'_>, what: impl FnOnce(&v1::RoleNow) -> String) -> String {
    seen.role.now.as_ref().filter(|_| !seen.role.done).map(what).unwrap_or_default()
}

fn process(seen: &RoleRow<'_>) -> String {
    of_now(seen, |now| if now.pid == 0 { String::new() } else { now.pid.to_string() })
}

fn position(seen: &RoleRow<'_>) -> String {
    if seen.role.done { "done".to_owned() } else { of_now(seen, |now| now.position.to_string()) }
}

fn next(seen: &RoleRow<'_>) -> String {
    of_now(seen, |now| now.next.join(" or "))
}

fn waits(seen: &RoleRow<'_>) -> String {
    let role = seen.role;
    let what = role.waiting.strip_prefix("waits for ").unwrap_or(&role.waiting);
    let since = role.now.as_ref().filter(|now| !now.waits_for.is_empty() && now.waits_ms >= 1_000);
    match since {
        _ if role.done || what.is_empty() => String::new(),
        Some(now) => format!("{}: {what}", format_duration(Duration::from_millis(now.waits_ms))),
        None => what.to_owned(),
    }
}

fn restarts(seen: &RoleRow<'_>) -> String {
    match seen.role.incarnation.saturating_sub(1) {
        0 => String::new(),
        restarts => restarts.to_string(),
    }
}

fn failure(seen: &RoleRow<'_>) -> String {
    let failed = seen.session.recoveries.iter().rev().flat_map(|recovery| &recovery.failed);
    let mut last = failed.filter(|failed| failed.role == seen.role.name);
    last.next().map(|failed| failed.cause.clone()).unwrap_or_default()
}

fn tone(role: &v1::Role) -> Option<Tone> {
    if role.done {
        Some(Tone::Dim)
    } else if !role.trouble.is_empty() {
        Some(Tone::Bad)
    } else if role.now.as_ref().is_some_and(|now| now.waits_for.is_empty()) {
        None
    } else {
        Some(Tone::Change)
    }
}

/// Renders the session as lines that fit the terminal. Empty until the session's summary has been fetched.
pub(super) fn lines(session: &v1::Session, size: Size, colour: bool) -> Vec<String> {
    let Some(summary) = &session.summary else { return Vec::new() };
    let mut lines = vec![String::new(), headline(session, summary, size.width, colour)];
    let (roles, more) = chosen(session, size.height.saturating_sub(EVENT_LINES + 3));
    let rows: Vec<Vec<String>> =
        roles.iter().map(|role| COLUMNS.iter().map(|column| shown(&(column.cell)(role))).collect()).collect();
    let widths = widths(&rows, size.width);
    let headings: Vec<String> = COLUMNS.iter().map(|column| column.heading.to_owned()).collect();
    lines.push(paint(colour, Tone::Strong, line(&headings, &widths)));
    for (role, row) in roles.iter().zip(&rows) {
        let text = line(row, &widths);
        lines.push(tone(role.role).map_or_else(|| text.clone(), |tone| paint(colour, tone, &text)));
    }
    if more > 0 {
        lines.push(paint(colour, Tone::Dim, cut(&format!("and {more} more roles"), size.width)));
    }
    lines
}

fn headline(session: &v1::Session, summary: &v1::SessionSummary, width: usize, colour: bool) -> String {
    let phase = SessionPhase::from_wire(summary.phase).map_or("unknown phase", WireEnum::word);
    let done = session.roles.iter().filter(|role| role.done).count();
    let begun = SystemTime::UNIX_EPOCH + Duration::from_millis(summary.started_at_ms);
    let age = begun.elapsed().map(|age| format!(" for {}", format_duration(age))).unwrap_or_default();
    let text = format!(
        "{}: {phase}{age}, {} recoveries, {done} of {} roles done",
        shown(&summary.session),
        summary.recoveries,
        session.roles.len()
    );
    paint(colour, Tone::Strong, cut(&text, width))
}

/// The roles that fit in `room` lines, in the protocol's order, and how many are omitted. Finished roles are omitted
/// first.
fn chosen(session: &v1::Session, room: usize) -> (Vec<RoleRow<'_>>, usize) {
    let count = session.roles.len();
    let mut surplus = if count > room { count - room.saturating_sub(1).max(1) } else { 0 };
    let left_out = surplus;
    let mut done = session.roles.iter().filter(|role| role.done).count().min(surplus);
    surplus -= done;
    let mut roles: Vec<RoleRow<'_>> = session
        .roles
        .iter()
        .filter(|role| {
            let leaves = role.done && done > 0;
            done -= usize::from(leaves);
            !leaves
        })
        .map(|role| RoleRow { session, role })
        .collect();
    roles.truncate(roles.len() - surplus);
    (roles, left_out)
}

/// The width of each column; 0 for one that is dropped because it is empty or others rank higher.
fn widths(rows: &[Vec<String>], width: usize) -> Vec<usize> {
    let natural = |(at, column): (usize, &Column)| {
        let widest = rows.iter().map(|row| self::width(&row[at])).max().unwrap_or_default();
        if widest == 0 { 0 } else { widest.max(column.heading.len()) }
    };
    let natural: Vec<usize> = COLUMNS.iter().enumerate().map(natural).collect();
    let mut widths: Vec<usize> = natural.iter().zip(&COLUMNS).map(|(wide, column)| column.least.min(*wide)).collect();
    let total = |widths: &[usize]| widths.iter().filter(|wide| **wide > 0).map(|wide| wide + COLUMN_GAP).sum::<usize>();
    let mut order: Vec<usize> = (0..COLUMNS.len()).collect();
    order.sort_by_key(|at| COLUMNS[*at].rank);
    for at in order.iter().skip(1).rev() {
        if total(&widths) > width + COLUMN_GAP {
            widths[*at] = 0;
        }
    }
    for at in order {
        let room = (width + COLUMN_GAP).saturating_sub(total(&widths));
        if widths[at] > 0 {
            widths[at] += room.min(natural[at] - widths[at]);
        }
    }
    widths[0] = widths[0].min(width);
    widths
}

fn line(cells: &[String], widths: &[usize]) -> String {
    let cells = cells.iter().zip(widths).filter(|(_, wide)| **wide > 0);
    let padded = cells.map(|(cell, wide)| {
        let cell = cut(cell, *wide);
        let missing = wide - width(&cell);
        cell + &" ".repeat(missing)
    });
    padded.collect::<Vec<_>>().join(&" ".repeat(COLUMN_GAP)).trim_end().to_owned()
}

/// Truncates a text to `most` columns, with an ellipsis.
fn cut(text: &str, most: usize) -> String {
    if width(text) <= most {
        return text.to_owned();
    }
    let mut taken = 0;
    let fits = |char: &char| {
        taken += columns_of(*char);
        taken < most
    };
    text.chars().take_while(fits).chain(std::iter::once('…').take(most)).collect()
}

/// An upper bound on a text's width in columns, ignoring colour escapes.
pub(super) fn width(text: &str) -> usize {
    let mut inside = false;
    let visible = text.chars().filter(|char| {
        let hidden = inside || *char == '\x1b';
        inside = hidden && *char != 'm';
        !hidden
    });
    visible.map(columns_of).sum()
}

/// A mark counts as one column, because it may widen the character before it.
fn columns_of(char: char) -> usize {
    char.width().unwrap_or_default().max(1)
}

fn format_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match (seconds / 3_600, seconds / 60 % 60) {
        (0, 0) => format!("{seconds} s"),
        (0, minutes) => format!("{minutes} min {} s", seconds % 60),
        (hours, minutes) => format!("{hours} h {minutes} min"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(name: &str, position: u64, next: &str, waits_for: &str) -> v1::Role {
        let now = v1::RoleNow {
            pid: 4_000 + u32::try_from(position).expect("small"),
            position,
            next: vec![next.to_owned()],
            waits_for: waits_for.to_owned(),
            waits_ms: 12_345,
            ..Default::default()
        };
        let (name, agent, waiting) = (name.to_owned(), "east".to_owned(), waits_for.to_owned());
        v1::Role { name, agent, waiting, incarnation: 1, now: Some(now), ..Default::default() }
    }

    fn session() -> v1::Session {
        let mut fetcher = role("Fetcher", 17, "Master!page", "");
        fetcher.incarnation = 3;
        let done = v1::Role { name: "Clock".to_owned(), done: true, incarnation: 1, ..Default::default() };
        let cause = "killed by signal 9 (SIGKILL)".to_owned();
        let failed = v1::FailedRole { role: "Fetcher".to_owned(), cause, ..Default::default() };
        v1::Session {
            summary: Some(v1::SessionSummary {
                session: "crawl-1".to_owned(),
                phase: SessionPhase::Running.to_wire(),
                // A start time in the future, so that no changing age is shown.
                started_at_ms: u64::from(u32::MAX) * 10_000,
                recoveries: 2,
                ..Default::default()
            }),
            roles: vec![
                role("Master", 40, "Fetcher?page", "waits for a message from `Fetcher`"),
                fetcher,
                done,
                role("Indexer\x1b[2J", 3, "Master?text or Master?end", "waits for a message from `Master`"),
            ],
            recoveries: vec![v1::Recovery { failed: vec![failed], ..Default::default() }],
            ..Default::default()
        }
    }

    fn text(width: usize, height: usize) -> String {
        lines(&session(), Size { width, height }, false).join("\n") + "\n"
    }

    /// `REWRITE=1` regenerates the recorded tables.
    #[test]
    fn the_table_adapts_to_the_terminal_width() {
        let tables = [160, 100, 60, 30].map(|width| format!("{}{}", text(width, 50), "~".repeat(width) + "\n"));
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/table.txt");
        if std::env::var_os("REWRITE").is_some() {
            std::fs::write(path, tables.concat()).expect("writable");
        }
        assert_eq!(tables.concat(), std::fs::read_to_string(path).expect("recorded tables"));
    }

    #[test]
    fn no_line_is_wider_than_the_terminal() {
        for width in 1..200 {
            let lines = lines(&session(), Size { width, height: 50 }, true);
            let wide = lines.iter().find(|line| self::width(line) > width);
            assert_eq!(wide, None, "in {width} columns");
        }
    }

    #[test]
    fn a_short_terminal_omits_finished_roles_first() {
        let low = text(40, 10);
        assert!(low.contains("and 2 more roles") && low.contains("Master") && !low.contains("Clock"), "{low}");
        for height in 0..20 {
            assert!(lines(&session(), Size { width: 80, height }, false).len() <= height.max(5), "{height}");
        }
    }

    #[test]
    fn colours_have_no_width_and_can_be_disabled() {
        let size = Size { width: 100, height: 50 };
        assert!(lines(&session(), size, false).iter().all(|line| !line.contains('\x1b')));
        assert!(lines(&session(), size, true).iter().any(|line| line.contains('\x1b')));
        assert_eq!((width("\x1b[1;31mab\x1b[0m"), width("漢字"), width("é…")), (2, 4, 2));
    }
}
