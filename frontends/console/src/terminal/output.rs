//! Prints a command's results on standard output, as text or JSON, with helpers for tables and for colour that can be switched off.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use anstyle::{AnsiColor, Style};
use rekindle_model::printable;
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use crate::terminal::format::{Colour, Format, LogFormat};

/// The destination and format of a command's output.
pub struct Output {
    format: Format,
    colour: bool,
    colour_on_stderr: bool,
    /// The reader of standard output is gone.
    closed: AtomicBool,
    /// Captures the output, if it does not go to standard output.
    kept: Option<Mutex<String>>,
}

/// The meaning of a piece of text, which determines its style.
#[derive(Clone, Copy)]
pub enum Tone {
    /// A failure.
    Bad,
    /// Success.
    Good,
    /// A restart, a change.
    Change,
    /// Less important text.
    Dim,
    /// An emphasized name.
    Strong,
}

impl Tone {
    fn style(self) -> Style {
        match self {
            Tone::Bad => AnsiColor::Red.on_default().bold(),
            Tone::Good => AnsiColor::Green.on_default(),
            Tone::Change => AnsiColor::Yellow.on_default(),
            Tone::Dim => Style::new().dimmed(),
            Tone::Strong => Style::new().bold(),
        }
    }
}

fn wanted(colour: Colour, terminal: bool) -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    match colour {
        Colour::Always => true,
        Colour::Never => false,
        Colour::Auto => terminal && !refused,
    }
}

/// Whether the log may use colour.
pub fn colour_on_stderr(colour: Colour) -> bool {
    wanted(colour, io::stderr().is_terminal())
}

impl Output {
    /// Creates the output according to the command-line flags.
    pub fn new(format: Format, colour: Colour, log_format: LogFormat) -> Self {
        Output {
            format,
            colour: wanted(colour, io::stdout().is_terminal()),
            colour_on_stderr: log_format == LogFormat::Text && colour_on_stderr(colour),
            closed: AtomicBool::new(false),
            kept: None,
        }
    }

    /// Captures JSON output in memory.
    pub fn kept() -> Self {
        let (closed, kept) = (AtomicBool::new(false), Some(Mutex::default()));
        Output { format: Format::Json, colour: false, colour_on_stderr: false, closed, kept }
    }

    /// Returns the output that [`Output::kept`] captured.
    pub fn into_kept(self) -> String {
        self.kept.unwrap_or_default().into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// The requested format, which the command supports.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Whether the format is human-readable text.
    pub fn is_text(&self) -> bool {
        self.format == Format::Text
    }

    /// Whether text on standard output may be coloured.
    pub fn colour(&self) -> bool {
        self.colour
    }

    /// Whether text on standard error may be coloured.
    pub fn colour_on_stderr(&self) -> bool {
        self.colour_on_stderr
    }

    /// `text` in a tone, if colour is on.
    pub fn paint(&self, tone: Tone, text: impl std::fmt::Display) -> String {
        paint(self.colour, tone, text)
    }

    /// Like [`Output::paint`], for standard error.
    pub fn paint_error(&self, tone: Tone, text: impl std::fmt::Display) -> String {
        paint(self.colour_on_stderr, tone, text)
    }

    /// Prints one line of text.
    ///
    /// If the reader is gone (`rekindle … | head`), further output is discarded, and the command continues with its own
    /// exit status. Any other failure is an error, because the output is then incomplete.
    pub fn line(&self, text: impl std::fmt::Display) -> io::Result<()> {
        if let Some(kept) = &self.kept {
            kept.lock().unwrap_or_else(PoisonError::into_inner).push_str(&format!("{text}\n"));
            return Ok(());
        }
        if self.is_closed() {
            return Ok(());
        }
        let text = if self.format == Format::Json { printable::json(&text.to_string()) } else { text.to_string() };
        let mut stdout = io::stdout().lock();
        match writeln!(stdout, "{text}").and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed.store(true, Ordering::Relaxed);
                Ok(())
            }
            outcome => outcome.map_err(|error| write_error(&error)),
        }
    }

    /// Whether a write to standard output has failed with a broken pipe.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    /// Prints one value: as single-line JSON, or formatted by `text`.
    pub fn value<T: Serialize>(&self, value: &T, text: impl FnOnce(&T) -> String) -> anyhow::Result<()> {
        Ok(self.line(self.render(value, text)?)?)
    }

    /// The string that [`Output::value`] prints, without the trailing newline.
    pub fn render<T: Serialize>(&self, value: &T, text: impl FnOnce(&T) -> String) -> serde_json::Result<String> {
        if self.is_text() {
            let text = text(value);
            Ok(text.trim_end_matches('\n').to_owned())
        } else {
            serde_json::to_string(value)
        }
    }
}

/// The error for output that could not be written.
pub fn write_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write to standard output, so the output is incomplete: {error}"))
}

/// Styles `text` with `tone` if `colour` is set.
pub fn paint(colour: bool, tone: Tone, text: impl std::fmt::Display) -> String {
    if colour {
        let style = tone.style();
        format!("{style}{text}{style:#}")
    } else {
        text.to_string()
    }
}

/// The most characters shown of an untrusted name or message; more than the cluster accepts.
const MAX_SHOWN_CHARS: usize = 5_000;

/// An untrusted name or message, on one line and safe for a terminal.
pub fn shown(text: &str) -> String {
    printable::excerpt(text, MAX_SHOWN_CHARS)
}

/// Quotes a path for a shell.
pub fn shell_word(path: &Path) -> String {
    printable::shell_word(&path.to_string_lossy())
}

/// Appends spaces to a text until it fills `width` columns of a terminal.
pub fn padded(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(text.width()))
}

/// Like [`columns`], with the headings given separately.
pub fn tabulate(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let headings = headings.iter().map(ToString::to_string).collect();
    columns(&std::iter::once(headings).chain(rows).collect::<Vec<_>>())
}

/// Aligns rows in columns; the first row holds the headings. Cells are escaped as untrusted text, so they must not be
/// coloured beforehand.
pub fn columns(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| shown(cell)).collect()).collect();
    let mut widths = Vec::new();
    for row in &rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width());
        }
    }
    let mut text = String::new();
    for row in &rows {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, &width)| padded(cell, width)).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_wide_characters() {
        let row = |name: &str| vec![name.to_owned(), "end".to_owned()];
        assert_eq!(columns(&[row("名前"), row("e\u{301}")]), "名前  end\ne\u{301}     end\n");
    }

    #[test]
    fn untrusted_names_cannot_control_the_terminal() {
        let row = |name: &str| vec![name.to_owned(), "end".to_owned()];
        let text =
            columns(&[row("NAME"), row("\u{1b}[2J\u{1b}]0;x\u{7}"), row("a\nleader"), row(&"x".repeat(1 << 20))]);
        assert_eq!(text.lines().count(), 4, "a name is no line");
        assert!(text.chars().all(|char| char == '\n' || !char.is_control()), "{text:?}");
        assert!(text.contains(r"\u{1b}[2J") && text.contains(r"a\nleader"), "{text}");
        assert!(text.len() < 5 * MAX_SHOWN_CHARS, "{} bytes", text.len());
    }
}
