//! Renders a line chart as a self-contained SVG document.

use std::fmt::Write as _;

pub(super) const STYLE: &str = include_str!("plot.css");
/// The chart's size and margins, in pixels.
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 420.0;
const LEFT: f64 = 64.0;
const RIGHT: f64 = 250.0;
const TOP: f64 = 52.0;
const BOTTOM: f64 = 48.0;
/// Number of horizontal grid lines.
const GRID_LINES: u32 = 5;

/// A line chart.
pub(super) struct Chart<'a> {
    pub(super) title: &'a str,
    /// The label of the x-axis.
    pub(super) across: &'a str,
    /// The unit of the y-axis.
    pub(super) unit: &'a str,
    /// The tick positions on the x-axis.
    pub(super) ticks: Vec<f64>,
    pub(super) lines: Vec<Line>,
}

/// One data series.
pub(super) struct Line {
    pub(super) label: String,
    pub(super) is_dashed: bool,
    pub(super) points: Vec<(f64, f64)>,
}

impl Chart<'_> {
    pub(super) fn to_svg(&self) -> String {
        let Chart { title, across, unit, ticks, lines } = self;
        let points = || lines.iter().flat_map(|line| &line.points);
        let most = points().map(|(x, _)| *x).chain(ticks.iter().copied()).fold(1.0, f64::max);
        let highest = rounded_up(points().map(|(_, y)| *y).fold(1.0, f64::max));
        let x = |value: f64| LEFT + (WIDTH - LEFT - RIGHT) * value / most;
        let y = |value: f64| HEIGHT - BOTTOM - (HEIGHT - TOP - BOTTOM) * value / highest;
        let mut out = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{HEIGHT}\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" \
             role=\"img\" aria-label=\"{title}: {unit} against {across}\">\n<style>\n{STYLE}</style>\n\
             <rect class=\"ground\" width=\"{WIDTH}\" height=\"{HEIGHT}\"/>\n\
             <text class=\"heading\" x=\"{LEFT}\" y=\"28\">{title}</text>\n"
        );
        for step in 0..=GRID_LINES {
            let value = highest * f64::from(step) / f64::from(GRID_LINES);
            let (right, at) = (WIDTH - RIGHT, y(value));
            let _ = writeln!(out, "<path class=\"grid\" d=\"M{LEFT} {at:.1}H{right}\"/>");
            let _ = writeln!(out, "<text class=\"left\" x=\"{}\" y=\"{:.1}\">{value:.0}</text>", LEFT - 8.0, at + 4.0);
        }
        for tick in ticks {
            let (at, below) = (x(*tick), HEIGHT - BOTTOM + 18.0);
            let _ = writeln!(out, "<text class=\"below\" x=\"{at:.1}\" y=\"{below}\">{tick}</text>");
        }
        let middle = (LEFT + WIDTH - RIGHT) / 2.0;
        let _ = writeln!(out, "<text class=\"below\" x=\"{middle}\" y=\"{}\">{across}</text>", HEIGHT - 10.0);
        let _ = writeln!(out, "<text x=\"{}\" y=\"{}\">{unit}</text>", LEFT - 30.0, TOP - 10.0);
        for (line, (number, at)) in lines.iter().zip((0..).zip((0..).map(|number| TOP + 20.0 * f64::from(number)))) {
            let class = format!("line c{}{}", number % 8, if line.is_dashed { " other" } else { "" });
            let path: Vec<String> =
                line.points.iter().map(|(across, up)| format!("{:.1} {:.1}", x(*across), y(*up))).collect();
            let left = WIDTH - RIGHT + 16.0;
            let _ = writeln!(out, "<path class=\"{class}\" d=\"M{}\"/>", path.join("L"));
            let _ = writeln!(out, "<path class=\"{class}\" d=\"M{left} {at}h20\"/>");
            let _ = writeln!(out, "<text x=\"{}\" y=\"{}\">{}</text>", left + 28.0, at + 4.0, line.label);
        }
        out.push_str("</svg>\n");
        out
    }
}

/// Rounds up to one, two or five times a power of ten.
pub(super) fn rounded_up(value: f64) -> f64 {
    let power = 10f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0, 10.0].into_iter().map(|factor| factor * power).find(|step| *step >= value).unwrap_or(value)
}
