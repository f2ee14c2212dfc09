//! Turns a store's error into one line that starts with the cause.

use std::error::Error;

use rekindle_model::printable;

const MAX_CHARS: usize = 600;

/// S3 answers with an XML document of several lines, and the HTTP client names the cause only in the error's sources.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |&error| error.source()).map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    if let Some(code) = element(&text, "Code") {
        let request = text.split('<').next().unwrap_or_default().trim_end().trim_end_matches(':');
        let message = element(&text, "Message").map_or_default(|message| format!(": {message}"));
        text = format!("{code}{message} ({request})");
    }
    printable::excerpt(&text.split_whitespace().collect::<Vec<_>>().join(" "), MAX_CHARS)
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}
