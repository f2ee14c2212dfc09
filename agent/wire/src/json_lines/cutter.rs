//! Splits a worker's output into JSON lines.
//!
//! A line ends at its line break. A worker that forgets that one, and waits for an answer, would wait for ever: so an object that
//! is whole counts as a line too, once nothing more came for a moment. It cannot be the beginning of another one.

use serde_json::value::RawValue;

use super::{LARGE_LINE_BYTES, WorkerLine};

/// Some programs begin their output with it. It is no part of the text.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Splits a worker's standard output into lines.
#[derive(Debug)]
pub struct LineSplitter {
    partial: Vec<u8>,
    longest: usize,
    broken: bool,
    /// What is in `partial` was looked at, and is neither whole nor wrong.
    looked_at: bool,
    /// There was a line.
    begun: bool,
}

impl LineSplitter {
    /// For lines of at most `longest` bytes.
    pub fn new(longest: usize) -> Self {
        LineSplitter { partial: Vec::new(), longest, broken: false, looked_at: false, begun: false }
    }

    /// Takes bytes, adds every line that they complete to `lines`, each with its length.
    ///
    /// After a line that is too long nothing more is understood.
    pub fn push(&mut self, bytes: &[u8], lines: &mut Vec<(WorkerLine, usize)>) {
        self.looked_at &= bytes.is_empty();
        for piece in bytes.split_inclusive(|&byte| byte == b'\n') {
            if self.broken {
                return;
            }
            let (text, ended) = match piece.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (piece, false),
            };
            let length = self.partial.len() + text.len();
            if length > self.longest {
                self.broken = true;
                self.partial = Vec::new();
                lines.push((WorkerLine::TooLong { longest: self.longest }, length));
                return;
            }
            if !ended {
                self.partial.extend_from_slice(text);
                continue;
            }
            if self.partial.is_empty() {
                self.take(text, lines);
            } else {
                self.partial.extend_from_slice(text);
                let mut line = std::mem::take(&mut self.partial);
                if length >= LARGE_LINE_BYTES
                    && object(&line).is_some_and(|length| line[length..].trim_ascii().is_empty())
                {
                    lines.push((WorkerLine::parse_owned(line), length + 1));
                    self.begun = true;
                    continue;
                }
                self.take(&line, lines);
                line.clear();
                self.partial = line;
            }
        }
    }

    /// Whether a line has begun of which [`LineSplitter::pause`] may make something.
    pub fn is_open(&self) -> bool {
        !self.looked_at && !self.partial.trim_ascii().is_empty()
    }

    /// Nothing more came for a moment. What can never become an object is told: it may be a question that nobody here answers.
    pub fn pause(&mut self, lines: &mut Vec<(WorkerLine, usize)>) {
        self.finish(lines);
        let is_invalid = !self.partial.starts_with(b"{");
        if is_invalid {
            let rest = std::mem::take(&mut self.partial);
            self.take(&rest, lines);
        }
        self.looked_at = true;
    }

    /// Nothing more will come. Only objects are lines without their line breaks.
    pub fn finish(&mut self, lines: &mut Vec<(WorkerLine, usize)>) {
        let all = std::mem::take(&mut self.partial);
        let mut rest = self.text(&all);
        while let Some(length) = object(rest) {
            let (whole, more) = rest.split_at(length);
            lines.push((WorkerLine::parse(whole), length));
            self.begun = true;
            rest = more.trim_ascii_start();
        }
        self.partial = rest.to_vec();
    }

    /// A line that has ended. Objects without line breaks may stand one after the other in it.
    fn take(&mut self, line: &[u8], lines: &mut Vec<(WorkerLine, usize)>) {
        let mut text = self.text(line);
        while !text.is_empty() {
            let (mut read, mut length) = (WorkerLine::parse(text), text.len());
            if matches!(read, WorkerLine::InvalidLine(_))
                && let Some(first) = object(text).filter(|first| *first < length)
            {
                (read, length) = (WorkerLine::parse(&text[..first]), first);
            }
            text = text[length..].trim_ascii_start();
            lines.push((read, length + 1));
            self.begun = true;
        }
    }

    /// A line without what stands in front of it.
    fn text<'a>(&self, line: &'a [u8]) -> &'a [u8] {
        let marked = if self.begun { None } else { line.strip_prefix(BYTE_ORDER_MARK) };
        marked.unwrap_or(line).trim_ascii_start()
    }
}

/// How long the object is that a text begins with, if it is whole.
fn object(text: &[u8]) -> Option<usize> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<&RawValue>();
    let is_whole = text.starts_with(b"{") && matches!(values.next(), Some(Ok(_)));
    is_whole.then(|| values.byte_offset())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_is_understood_as_a_short_one_is() {
        let long = "x".repeat(LARGE_LINE_BYTES);
        for text in [
            format!(r#"{{"payload": ["é", "{long}"] ,"type":"send","to":"A","label":"price"}}"#),
            format!(r#"{{"type":"checkpoint","data":"{long}"}}"#),
            format!(r#"{{"type":"log","text":"{long}"}}"#),
            format!(r#"{{"type":"send","to":"A","label":"{long}"}}"#),
            format!(r#"{{"type":"send","payload":"{long}"}}"#),
            format!("{long}{{"),
        ] {
            let (mut lines, mut cutter) = (Vec::new(), LineSplitter::new(2 * LARGE_LINE_BYTES));
            cutter.push(&text.as_bytes()[..LARGE_LINE_BYTES], &mut lines);
            cutter.push(&text.as_bytes()[LARGE_LINE_BYTES..], &mut lines);
            cutter.push(b"\n", &mut lines);
            let [(line, length)] = lines.as_slice() else { panic!("{lines:?}") };
            assert_eq!(*length, text.len() + 1);
            assert_eq!(format!("{line:?}"), format!("{:?}", WorkerLine::parse(text.as_bytes())));
        }
    }

    #[test]
    fn output_is_cut_wherever_the_reads_end() {
        let text = b"{\"type\":\"receive\"}\n\n  \n{\"type\":\"log\",\"text\":\"a\"}\n{\"type\":\"rec";
        for cut in 0..text.len() {
            let mut lines = Vec::new();
            let mut cutter = LineSplitter::new(100);
            cutter.push(&text[..cut], &mut lines);
            cutter.push(&text[cut..], &mut lines);
            assert_eq!(lines.len(), 2, "cut at {cut}: {lines:?}");
            assert!(matches!(lines[0], (WorkerLine::Receive { .. }, 19)));
            assert!(matches!(lines[1], (WorkerLine::Log { .. }, 26)));
        }
    }

    #[test]
    fn a_line_of_the_longest_length_is_taken_and_a_longer_one_is_not() {
        let line = br#"{"type":"log","text":"abcdef"}"#;
        for chunk in [1, 7, 64] {
            let mut lines = Vec::new();
            let mut cutter = LineSplitter::new(line.len());
            for piece in [line.as_slice(), b"\n"].concat().chunks(chunk) {
                cutter.push(piece, &mut lines);
            }
            assert!(matches!(lines.as_slice(), [(WorkerLine::Log { .. }, _)]), "{lines:?}");

            let mut lines = Vec::new();
            let mut cutter = LineSplitter::new(line.len() - 1);
            for piece in [line.as_slice(), b"\n", line.as_slice(), b"\n"].concat().chunks(chunk) {
                cutter.push(piece, &mut lines);
            }
            assert!(matches!(lines.as_slice(), [(WorkerLine::TooLong { .. }, _)]), "{lines:?}");
        }
    }

    #[test]
    fn an_object_needs_no_line_break_if_nothing_follows() {
        let mut cutter = LineSplitter::new(100);
        let mut lines = Vec::new();
        cutter.push(br#"{"type":"log","te"#, &mut lines);
        assert!(cutter.is_open());
        cutter.pause(&mut lines);
        assert!(
            lines.is_empty() && !cutter.is_open(),
            "a slow writer is waited for, and not looked at again and again"
        );
        cutter.push(br#"xt":"a"}"#, &mut lines);
        assert!(lines.is_empty() && cutter.is_open());
        cutter.pause(&mut lines);
        assert!(matches!(lines.as_slice(), [(WorkerLine::Log { .. }, _)]), "{lines:?}");
        // Its line break may come after all, or the next object.
        cutter.push(
            br#"
            {"type":"alive"}{"type":"receive"} {"ty"#,
            &mut lines,
        );
        cutter.pause(&mut lines);
        assert!(matches!(lines.as_slice(), [_, (WorkerLine::Alive, _), (WorkerLine::Receive { .. }, _)]), "{lines:?}");
        cutter.push(b"pe\":\"alive\"}{\"type\":\"receive\"}what\n", &mut lines);
        let rest = &lines[3..];
        assert!(
            matches!(rest, [(WorkerLine::Alive, _), (WorkerLine::Receive { .. }, _), (WorkerLine::InvalidLine(_), _)]),
            "{rest:?}"
        );
    }

    #[test]
    fn a_question_that_ends_in_no_line_break_is_told_unless_it_is_the_end() {
        let (mut cutter, mut lines) = (LineSplitter::new(100), Vec::new());
        cutter.push(b"Password: ", &mut lines);
        cutter.pause(&mut lines);
        assert!(
            matches!(lines.as_slice(), [(WorkerLine::InvalidLine(garbage), _)] if garbage.stray_text == "Password:"),
            "{lines:?}"
        );
        let (mut cutter, mut lines) = (LineSplitter::new(100), Vec::new());
        cutter.push(b"Bye", &mut lines);
        cutter.finish(&mut lines);
        cutter.push(br#"{"type":"rece"#, &mut lines);
        cutter.finish(&mut lines);
        assert!(lines.is_empty(), "{lines:?}");
    }

    #[test]
    fn a_byte_order_mark_may_stand_at_the_start_only() {
        let (mut cutter, mut lines) = (LineSplitter::new(100), Vec::new());
        cutter.push("\u{feff}{\"type\":\"alive\"}\n\u{feff}{\"type\":\"alive\"}\n".as_bytes(), &mut lines);
        assert!(matches!(lines.as_slice(), [(WorkerLine::Alive, _), (WorkerLine::InvalidLine(_), _)]), "{lines:?}");
    }
}
