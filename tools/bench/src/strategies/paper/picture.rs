//! The cells as an SVG chart: a panel for each size of work, with each app's time as a share of the baseline's.

use std::fmt::Write as _;

use super::BUILD;
use super::cells::{Cell, Contender, crashes_text};
use crate::plot::STYLE;
use crate::strategies::report::{as_figure, name};

/// Sizes and margins, in pixels.
const WIDTH: f64 = 900.0;
const LEFT: f64 = 52.0;
const RIGHT: f64 = 12.0;
const TOP: f64 = 70.0;
const PANEL_HEIGHT: f64 = 250.0;
const PLOT_HEIGHT: f64 = 170.0;
const BAR_PITCH: f64 = 15.0;
/// The distance between grid lines, in percent.
const GRID_PERCENT: f64 = 50.0;
/// The colour of each of [`Contender::APPS`].
const COLOURS: [&str; 4] = ["c6", "c7", "c1", "c0"];

pub(super) fn svg(cells: &[Cell]) -> String {
    let panels: Vec<&[Cell]> = cells.chunk_by(|one, other| one.unit_ms == other.unit_ms).rev().collect();
    let height = TOP + PANEL_HEIGHT * as_figure(panels.len() as u64);
    let baseline = cells.first().map_or(Contender::Erlang, |cell| cell.baseline().0).label();
    let title = format!("Time to finish, as a share of {baseline}'s; lower is better ({BUILD} build)");
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
         role=\"img\" aria-label=\"{title}\">\n<style>\n{STYLE}</style>\n\
         <rect class=\"ground\" width=\"{WIDTH}\" height=\"{height}\"/>\n\
         <text class=\"heading\" x=\"{LEFT}\" y=\"26\">{title}</text>\n"
    );
    let bars = Contender::APPS.iter().zip(COLOURS).map(|(app, colour)| (*app, format!("bar {colour}")));
    for ((contender, class), place) in bars.chain([(Contender::Limit, "limit".to_owned())]).zip(0..) {
        let left = LEFT + 170.0 * f64::from(place);
        let _ = writeln!(out, "<path class=\"{class}\" d=\"M{left} 50h20\"/>");
        let _ = writeln!(out, "<text x=\"{}\" y=\"54\">{}</text>", left + 26.0, contender.label());
    }
    for (panel, place) in panels.into_iter().zip(0..) {
        draw_panel(&mut out, panel, TOP + PANEL_HEIGHT * f64::from(place));
    }
    out + "</svg>\n"
}

fn draw_panel(out: &mut String, cells: &[Cell], top: f64) {
    let share = |cell: &Cell, contender| Some(100.0 + cell.excess(contender)?);
    let shares = cells.iter().flat_map(|cell| Contender::APPS.map(|app| share(cell, app))).flatten();
    let highest = (shares.fold(100.0, f64::max) / GRID_PERCENT).ceil() * GRID_PERCENT;
    let (bottom, right) = (top + 30.0 + PLOT_HEIGHT, WIDTH - RIGHT);
    let y = |percent: f64| bottom - PLOT_HEIGHT * percent / highest;
    let _ = writeln!(out, "<text x=\"{LEFT}\" y=\"{}\">{} ms per unit of work</text>", top + 18.0, cells[0].unit_ms);
    for percent in (0..).map(|line| GRID_PERCENT * f64::from(line)).take_while(|it| *it <= highest) {
        let _ = writeln!(out, "<path class=\"grid\" d=\"M{LEFT} {:.1}H{right}\"/>", y(percent));
        let _ =
            writeln!(out, "<text class=\"left\" x=\"{}\" y=\"{:.1}\">{percent}%</text>", LEFT - 6.0, y(percent) + 4.0);
    }
    let mut ordered: Vec<&Cell> = cells.iter().collect();
    ordered.sort_by_key(|cell| cell.crashes == 0);
    let pitch = (right - LEFT) / as_figure(cells.len() as u64);
    for (cell, place) in ordered.into_iter().zip(0..) {
        let middle = LEFT + pitch * (f64::from(place) + 0.5);
        for ((app, colour), offset) in Contender::APPS.into_iter().zip(COLOURS).zip([-1.5, -0.5, 0.5, 1.5]) {
            let Some(percent) = share(cell, app) else { continue };
            let x = middle + BAR_PITCH * offset;
            let _ = writeln!(out, "<path class=\"bar {colour}\" d=\"M{x:.1} {bottom}V{:.1}\"/>", y(percent));
        }
        if let Some(percent) = share(cell, Contender::Limit).filter(|_| cell.crashes > 0) {
            let (left, length) = (middle - 2.2 * BAR_PITCH, 4.4 * BAR_PITCH);
            let _ = writeln!(out, "<path class=\"limit\" d=\"M{left:.1} {:.1}h{length:.1}\"/>", y(percent));
        }
        for (label, below) in [(name(cell.workload), 16.0), (crashes_text(cell.crashes), 31.0)] {
            let _ = writeln!(out, "<text class=\"below\" x=\"{middle:.1}\" y=\"{}\">{label}</text>", bottom + below);
        }
    }
    let _ = writeln!(out, "<path class=\"line other c2\" d=\"M{LEFT} {:.1}H{right}\"/>", y(100.0));
}
