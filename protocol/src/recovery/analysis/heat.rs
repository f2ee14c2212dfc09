//! Draws the estimated cost of crashes as an SVG heat map, with a row per crash point and a column per role. The colour shows the depth of
//! the rollback, and the number its frequency. A bar at the end of each row compares the work with restarting all roles.

use std::fmt::Write as _;

use super::{Analysis, Cost, Crash, Effect, RollbackDepth};
use crate::graph::{cells, escaped, shortened};
use crate::image::Image;

const STYLE: &str = include_str!("heat.css");
/// A larger heat map would be unreadable.
const MAX_ROWS: usize = 400;
const MAX_COLUMNS: usize = 100;
/// Maximum displayed width of a name, in cells.
const MAX_NAME_CELLS: usize = 24;
/// The width of a text cell, in pixels.
const CELL_WIDTH: usize = 7;
const ROW_HEIGHT: usize = 22;
const MARGIN: usize = 24;
const TOP: usize = 118;
/// The gap between the rows of two roles.
const GAP: usize = 8;
/// Widths of the bar that represents restarting all roles, and of the figure beside it.
const BAR_WIDTH: usize = 120;
const FIGURE_WIDTH: usize = 48;

/// Renders the heat map as a self-contained SVG document that follows the light or dark color scheme.
///
/// Anything beyond 400 rows or 100 roles is omitted, with a note.
pub fn heat_map(analysis: &Analysis, image: &Image) -> String {
    let crashes = &analysis.crashes[..analysis.crashes.len().min(MAX_ROWS)];
    let columns: Vec<&str> = image.roles.iter().take(MAX_COLUMNS).map(String::as_str).collect();
    let width_of = |text: &str| cells(&shortened(text, MAX_NAME_CELLS)) * CELL_WIDTH;
    let labels = crashes.iter().map(|crash| width_of(&label(crash, image))).max().unwrap_or(0) + 16;
    let column = columns.iter().map(|name| width_of(name)).max().unwrap_or(0).max(36) + 12;
    let left = MARGIN + labels;
    let bars = left + column * columns.len() + MARGIN;
    let legend = legend(analysis);
    let width = (bars + BAR_WIDTH + FIGURE_WIDTH + MARGIN).max(legend.1 + MARGIN);
    let rows = rows(crashes);
    let height = rows.last().map_or(TOP, |(y, _)| y + ROW_HEIGHT) + MARGIN * 2;
    let title = escaped(&format!("{}: roles restarted by a crash", image.name));
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" \
         role=\"img\" aria-label=\"{title}\">\n<style>\n{STYLE}</style>\n\
         <rect class=\"ground\" width=\"{width}\" height=\"{height}\"/>\n\
         <text class=\"heading\" x=\"{MARGIN}\" y=\"32\">{title}</text>\n"
    );
    out.push_str(&legend.0);
    let _ = writeln!(
        out,
        "<text class=\"note\" x=\"{MARGIN}\" y=\"76\">colour: how far back at worst; figure: in how many % of such crashes</text>\n\
         <text class=\"note\" x=\"{bars}\" y=\"{}\">work done again</text>\n\
         <text class=\"note\" x=\"{bars}\" y=\"{}\">of restarting all</text>",
        TOP - 22,
        TOP - 8
    );
    for (at, name) in columns.iter().enumerate() {
        let x = left + column * at + column / 2;
        let _ = writeln!(out, "<text class=\"role column\" x=\"{x}\" y=\"{}\">{}</text>", TOP - 8, shown(name));
    }
    for (y, crash) in rows {
        let name = label(crash, image);
        let _ = writeln!(out, "<text x=\"{MARGIN}\" y=\"{}\">{}</text>", y + 15, shown(&name));
        for (at, effect) in crash.effects.iter().take(columns.len()).enumerate() {
            let own = at == crash.role.index();
            let told = format!("a crash of {name} restarts {}", columns[at]);
            cell(&mut out, (left + column * at, y, column - 3), (effect, crash.cost.crashes, own), &told);
        }
        bar(&mut out, (bars, y), &crash.cost);
    }
    let left_out = analysis.crashes.len().saturating_sub(MAX_ROWS) + image.roles.len().saturating_sub(MAX_COLUMNS);
    if left_out > 0 {
        let y = height - MARGIN / 2;
        let _ = writeln!(out, "<text class=\"note\" x=\"{MARGIN}\" y=\"{y}\">… {left_out} rows or roles more</text>");
    }
    out.push_str("</svg>\n");
    out
}

/// Each crash with the y position of its row, grouped by role.
fn rows(crashes: &[Crash]) -> Vec<(usize, &Crash)> {
    let mut rows: Vec<(usize, &Crash)> = Vec::new();
    for crash in crashes {
        let gap = |last: &Crash| if last.role == crash.role { 0 } else { GAP };
        let y = rows.last().map_or(TOP, |(y, last)| y + ROW_HEIGHT + gap(last));
        rows.push((y, crash));
    }
    rows
}

/// The role that crashes, and where.
fn label(crash: &Crash, image: &Image) -> String {
    let state = image.machine(crash.role).and_then(|machine| machine.state(crash.state));
    format!("{} at {}", image.role_name(crash.role), state.map_or("", |state| &state.name))
}

fn shown(text: &str) -> String {
    escaped(&shortened(text, MAX_NAME_CELLS))
}

fn class(back: Option<RollbackDepth>) -> &'static str {
    match back {
        None => "cell",
        Some(RollbackDepth::Nowhere) => "nowhere",
        Some(RollbackDepth::EarlierStep | RollbackDepth::ThisRound) => "this",
        Some(RollbackDepth::EarlierRound) => "earlier",
        Some(RollbackDepth::Start) => "start",
    }
}

/// The legend's markup, and its right edge.
fn legend(analysis: &Analysis) -> (String, usize) {
    let (mut out, mut x) = (String::new(), MARGIN);
    let has_steps =
        analysis.crashes.iter().flat_map(|crash| &crash.effects).any(|it| it.worst == Some(RollbackDepth::EarlierStep));
    let backs = if has_steps {
        &[RollbackDepth::Nowhere, RollbackDepth::EarlierStep, RollbackDepth::Start][..]
    } else {
        &[RollbackDepth::Nowhere, RollbackDepth::ThisRound, RollbackDepth::EarlierRound, RollbackDepth::Start]
    };
    let backs = backs.iter().copied();
    for (class, word) in backs.map(|back| (class(Some(back)), back.word())).chain([("cell", "untouched")]) {
        let _ = writeln!(
            out,
            "<rect class=\"{class}\" x=\"{x}\" y=\"44\" width=\"14\" height=\"14\" rx=\"2\"/>\
             <text class=\"note\" x=\"{}\" y=\"55\">{word}</text>",
            x + 20
        );
        x += 20 + (word.len() + 2) * CELL_WIDTH;
    }
    (out, x)
}

/// Draws the redone work as a share of restarting all roles.
fn bar(out: &mut String, (x, y): (usize, usize), cost: &Cost) {
    let Some(percent) = (cost.redone * 100 + cost.all / 2).checked_div(cost.all) else { return };
    let full = usize::try_from(percent).unwrap_or(100).min(100) * BAR_WIDTH / 100;
    let _ = writeln!(
        out,
        "<rect class=\"cell\" x=\"{x}\" y=\"{0}\" width=\"{BAR_WIDTH}\" height=\"{1}\" rx=\"3\"/>\
         <rect class=\"bar\" x=\"{x}\" y=\"{0}\" width=\"{full}\" height=\"{1}\" rx=\"3\"/>\
         <text class=\"note\" x=\"{2}\" y=\"{3}\">{percent} %</text>",
        y + 5,
        ROW_HEIGHT - 11,
        x + BAR_WIDTH + 8,
        y + 15
    );
}

fn cell(out: &mut String, (x, y, width): (usize, usize, usize), (effect, of, own): (&Effect, u64, bool), told: &str) {
    let (class, own) = (class(effect.worst), if own { " own" } else { "" });
    let _ = write!(
        out,
        "<g><rect class=\"{class}{own}\" x=\"{x}\" y=\"{}\" width=\"{width}\" height=\"{}\" rx=\"3\"/>",
        y + 1,
        ROW_HEIGHT - 3
    );
    if let Some(worst) = effect.worst {
        let percent = (effect.restarted * 100).div_ceil(of.max(1));
        let _ = write!(
            out,
            "<text class=\"figure\" x=\"{}\" y=\"{}\">{percent}</text><title>{} in {percent} % of the cases, at worst back to: \
             {}</title>",
            x + width / 2,
            y + 15,
            escaped(told),
            worst.word()
        );
    }
    out.push_str("</g>\n");
}
