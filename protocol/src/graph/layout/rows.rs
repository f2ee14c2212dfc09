//! Places the arrows and frames of a protocol's sequence chart from top to bottom, once the roles' lifelines are positioned.

use super::{
    ArrowLine, Extent, FrameBox, HEAD_HEIGHT, Jump, Lifeline, MARGIN, MAX_HEADING, MAX_LABEL, MAX_TITLE, PADDING,
    Picture, TAB_HEIGHT, TAG_INDENT, Text, badge, heading_width, tab_width, tag_width,
};
use crate::graph::measure::shortened;
use crate::graph::{Arrow, ArrowKind, Frame, FrameKind, Graph, Step};

/// Where the heads begin, below the name of the protocol.
const HEADS_TOP: i32 = MARGIN + 28;
/// The margin around a lifeline's head.
const HEAD_MARGIN: i32 = 14;
/// Height of an arrow's row, and where in it the arrow is.
const ROW_HEIGHT: i32 = 34;
const ARROW_OFFSET: i32 = 21;
const TAG_ROW_HEIGHT: i32 = 28;
/// The margin above, below and inside a frame.
const FRAME_MARGIN: i32 = 6;
/// Pictures that are taller have heads at the bottom too.
const REPEAT_HEADS_HEIGHT: i32 = 640;

/// The space needed beside a label: half a badge, the arrowhead, and some padding.
pub(super) fn around_label(badge: i32) -> i32 {
    badge / 2 + 28
}

pub(super) fn picture(graph: &Graph, lifelines: Vec<Lifeline>, right: i32, extents: &[Extent]) -> Picture {
    let name = if graph.explicit { format!("explicit {}", graph.protocol) } else { graph.protocol.clone() };
    let heading = Text::new(&name, MAX_HEADING);
    let picture = Picture {
        width: right.max(heading_width(&heading.shown) + 2 * MARGIN),
        heading,
        lifelines,
        heads: vec![HEADS_TOP],
        top: HEADS_TOP + HEAD_HEIGHT,
        ..Picture::default()
    };
    let mut rows = Rows { graph, extents, loops: vec![0; graph.loops.len()], y: picture.top + HEAD_MARGIN, picture };
    rows.steps(&graph.steps, 0);
    let Rows { mut picture, y, .. } = rows;
    picture.bottom = y + HEAD_MARGIN;
    picture.height = picture.bottom + MARGIN;
    if picture.height > REPEAT_HEADS_HEIGHT {
        picture.heads.push(picture.bottom);
        picture.height += HEAD_HEIGHT;
    }
    picture
}

struct Rows<'a> {
    graph: &'a Graph,
    /// The extents of the remaining frames, in order.
    extents: &'a [Extent],
    /// The left edge of each loop.
    loops: Vec<i32>,
    /// Where the next row begins.
    y: i32,
    picture: Picture,
}

impl Rows<'_> {
    fn steps(&mut self, steps: &[Step], edge: i32) {
        for step in steps {
            match step {
                Step::Arrow(arrow) => self.arrow(arrow),
                Step::Frame(frame) => self.frame(frame),
                Step::Continue(target) => self.jump(*target, edge),
            }
        }
    }

    fn arrow(&mut self, arrow: &Arrow) {
        let place = |role: u16| self.picture.lifelines[usize::from(role)].x;
        let text = arrow.text();
        let (from, to) = (self.graph.role(arrow.from), self.graph.role(arrow.to));
        let sign = if arrow.kind == ArrowKind::Disconnect { '×' } else { '→' };
        let number = arrow.interaction.as_ref().map(|interaction| interaction.number);
        let line = ArrowLine {
            kind: arrow.kind,
            from: place(arrow.from),
            to: place(arrow.to),
            y: self.y + ARROW_OFFSET,
            badge: number.map_or(0, badge),
            tooltip: match number {
                Some(number) => format!("{number}: {from} {sign} {to}: {text}"),
                None => format!("{from} {sign} {to}: {text}"),
            },
            number: number.map_or_else(String::new, |number| number.to_string()),
            label: shortened(&text, MAX_LABEL).into_owned(),
        };
        self.picture.arrows.push(line);
        self.y += ROW_HEIGHT;
    }

    fn frame(&mut self, frame: &Frame) {
        // Both passes meet the frames in the same order.
        let Some((extent, rest)) = self.extents.split_first() else { return };
        self.extents = rest;
        let place = |role: u16| self.picture.lifelines[usize::from(role)].x;
        let x = place(extent.columns.first) - extent.left;
        let width = place(extent.columns.last) + extent.right - x;
        let (keyword, subject) = self.graph.title(frame.kind);
        if let FrameKind::Loop(index) = frame.kind {
            self.loops[index] = x;
        }
        self.y += FRAME_MARGIN;
        let y = self.y;
        // Push the frame before its nested ones; its height is set once they are laid out.
        let at = self.picture.frames.len();
        self.picture.frames.push(FrameBox {
            kind: frame.kind,
            is_border: self.graph.is_border(frame.kind),
            x,
            y,
            width,
            height: 0,
            keyword,
            subject: Text::new(subject, MAX_TITLE),
            tab: tab_width(self.graph, frame.kind),
            separators: Vec::with_capacity(frame.branches.len()),
        });
        self.y += TAB_HEIGHT + FRAME_MARGIN;
        for (index, branch) in frame.branches.iter().enumerate() {
            if index > 0 {
                self.y += FRAME_MARGIN;
                self.picture.frames[at].separators.push((self.y, frame.separator(index)));
                self.y += PADDING;
            }
            self.steps(branch, x);
        }
        self.y += FRAME_MARGIN;
        self.picture.frames[at].height = self.y - y;
        self.y += FRAME_MARGIN;
    }

    fn jump(&mut self, target: usize, edge: i32) {
        let name = &self.graph.loops[target];
        self.picture.jumps.push(Jump {
            x: edge + TAG_INDENT,
            y: self.y + (TAG_ROW_HEIGHT - TAB_HEIGHT) / 2,
            width: tag_width(name),
            edge: self.loops[target],
            text: Text::new(name, MAX_TITLE),
        });
        self.y += TAG_ROW_HEIGHT;
    }
}
