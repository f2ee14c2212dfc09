//! Lays out generated code, breaking bracketed lists when a line gets too long.

/// A buffer of generated code.
pub(super) struct Code {
    text: String,
    /// The maximum line length, in characters.
    width: usize,
}

/// A bracketed list, with the text before and after it.
pub(super) struct Bracketed<'a> {
    pub(super) head: &'a str,
    pub(super) items: &'a [String],
    pub(super) tail: &'a str,
}

impl Code {
    pub(super) fn new(width: usize) -> Self {
        Code { text: String::new(), width }
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    /// Writes a line at `depth` levels of indentation. An empty line is not indented.
    pub(super) fn line(&mut self, depth: usize, text: &str) {
        if !text.is_empty() {
            self.text.push_str(&" ".repeat(4 * depth));
            self.text.push_str(text);
        }
        self.text.push('\n');
    }

    /// Writes several lines at the same indentation.
    pub(super) fn lines(&mut self, depth: usize, text: &str) {
        text.lines().for_each(|line| self.line(depth, line));
    }

    /// Whether the line fits within the width.
    pub(super) fn fits(&self, depth: usize, text: &str) -> bool {
        4 * depth + text.chars().count() <= self.width
    }

    /// Writes the list on one line if it fits, otherwise one item per line.
    pub(super) fn bracketed(&mut self, depth: usize, part: &Bracketed<'_>) {
        let Bracketed { head, items, tail } = part;
        let line = format!("{head}{}{tail}", items.join(", "));
        if self.fits(depth, &line) {
            return self.line(depth, &line);
        }
        self.broken(depth, part);
    }

    /// Writes one item per line.
    pub(super) fn broken(&mut self, depth: usize, part: &Bracketed<'_>) {
        self.line(depth, part.head);
        part.items.iter().for_each(|item| self.line(depth + 1, &format!("{item},")));
        self.line(depth, part.tail);
    }

    /// Word-wraps text into lines that start with `prefix`.
    pub(super) fn prose(&mut self, depth: usize, prefix: &str, text: &str) {
        let mut line = String::new();
        for word in text.split(' ') {
            if !line.is_empty() && !self.fits(depth, &format!("{prefix}{line} {word}")) {
                self.line(depth, format!("{prefix}{line}").trim_end());
                line.clear();
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        self.line(depth, format!("{prefix}{line}").trim_end());
    }
}
