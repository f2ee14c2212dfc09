//! Masks the environment's credentials in text that people read: previews, errors and logs.
//!
//! Invariant: no code receives masked text. The journal has its values and errors in the bodies of frames.

use std::borrow::Cow;
use std::sync::LazyLock;

use super::to_agent::ToAgent;
use crate::payload::Payload;

const MASK: &str = "***";
/// Ends the content type of a value that the timeline must not show.
const CREDENTIAL: &str = ";credential";
const MIN_CREDENTIAL_BYTES: usize = 8;
/// A text that ends with this much of a credential was cut within it.
const RECOGNISABLE_BYTES: usize = 6;
const MIN_TOKEN_BYTES: usize = 16;
/// More than the agent shows of a result.
const RESULT_BYTES: usize = 1_100;
const WORDS: [&str; 5] = ["KEY", "TOKEN", "SECRET", "PASSWORD", "AUTHORIZATION"];
const LOCATIONS: [&str; 5] = ["_FILE", "_PATH", "_DIR", "_NAME", "_NAMES"];

/// Read at the first use, because a Rust program cannot safely change its environment once it has threads.
static CREDENTIALS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let variables = std::env::vars_os();
    spellings(variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())))
});

/// Masks the fields of a header that only people read.
pub(super) fn mask_frame(header: &mut ToAgent, body: &mut Payload) {
    let masked_body =
        |body: &Payload| masked(&String::from_utf8_lossy(&body.data[..body.data.len().min(RESULT_BYTES)]));
    let text = match header {
        ToAgent::Complete { error: None, preview, .. } => {
            *preview = masked_body(body);
            return;
        }
        ToAgent::Send { .. } | ToAgent::Call { .. } => {
            if body.content_type.starts_with("application/json") && masked_body(body).is_some() {
                body.content_type.push_str(CREDENTIAL);
            }
            return;
        }
        // A parent or an `on failure` branch gets the body.
        ToAgent::Done { error: Some(text), .. } | ToAgent::Failed { error: text, .. } => {
            if let Some(masked) = masked(text) {
                *body = Payload { content_type: "text/plain".to_owned(), data: std::mem::replace(text, masked).into() };
            }
            return;
        }
        ToAgent::Step { preview: Some(text), .. }
        | ToAgent::Complete { error: Some(text), .. }
        | ToAgent::Undid { error: Some(text), .. }
        | ToAgent::Omitted { error: Some(text), .. }
        | ToAgent::Log { text, .. } => text,
        _ => return,
    };
    if let Some(masked) = masked(text) {
        *text = masked;
    }
}

/// The text with asterisks, if it has a credential.
fn masked(text: &str) -> Option<String> {
    masked_with(text, &CREDENTIALS)
}

/// Longest first, because one may contain another.
fn spellings(variables: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let mut found = Vec::new();
    for (name, value) in variables {
        found.extend(url_password(&value).map(str::to_owned));
        if is_credential(&name.to_ascii_uppercase()) || value.starts_with("sk-") || value.starts_with("sk_") {
            let value = value.trim().trim_start_matches("Bearer ");
            found.extend(value.lines().map(str::to_owned).chain([value.escape_debug().to_string()]));
        }
    }
    found.retain(|value| value.len() >= MIN_CREDENTIAL_BYTES);
    found.sort_by(|one, other| other.len().cmp(&one.len()).then_with(|| one.cmp(other)));
    found.dedup();
    found
}

fn is_credential(name: &str) -> bool {
    let mut words = name.split(|it: char| !it.is_ascii_alphabetic()).map(|word| word.trim_end_matches('S'));
    words.any(|word| WORDS.iter().any(|it| word.ends_with(it))) && !LOCATIONS.iter().any(|it| name.ends_with(it))
}

fn url_password(value: &str) -> Option<&str> {
    let authority = value.split_once("://")?.1.split('/').next()?;
    Some(authority.rsplit_once('@')?.0.split_once(':')?.1)
}

fn masked_with(original: &str, credentials: &[String]) -> Option<String> {
    let mut text = Cow::Borrowed(original);
    for credential in credentials {
        let head = &credential[..credential.floor_char_boundary(RECOGNISABLE_BYTES)];
        if text.contains(head) {
            let mut rest = text.replace(credential, MASK);
            let cut = rest.match_indices(head).map(|(at, _)| at).find(|at| credential.starts_with(&rest[*at..]));
            if let Some(at) = cut {
                rest.replace_range(at.., MASK);
            }
            text = Cow::Owned(rest);
        }
    }
    for (prefix, kept, others) in [("sk-", "", "_-"), ("Bearer ", "Bearer ", "_-.~+/=")] {
        let starts: Vec<usize> = text.rmatch_indices(prefix).map(|(at, _)| at).collect();
        for at in starts {
            let is_token = |it: &char| it.is_ascii_alphanumeric() || others.contains(*it);
            let length = text[at + prefix.len()..].chars().take_while(is_token).count();
            if length >= MIN_TOKEN_BYTES && !text[..at].ends_with(char::is_alphanumeric) {
                text.to_mut().replace_range(at + kept.len()..at + prefix.len() + length, MASK);
            }
        }
    }
    (text != original).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_frame_is_masked_in_its_header_but_not_in_its_body() {
        let (outbox, mut frames) = super::super::outbox::Outbox::channel();
        let key = "sk-abcdefghijklmnop";
        outbox
            .to(1)
            .write_with(ToAgent::Done { compensations: false, error: Some(key.to_owned()) }, Payload::bytes(key));
        let (_, header, body) = frames.recv().await.expect("a frame");
        assert!(matches!(header, ToAgent::Done { error: Some(error), .. } if error == MASK));
        assert_eq!(body.data, key);
    }

    #[test]
    fn credentials_are_masked_whole_or_cut_and_other_settings_are_not() {
        let variables = [
            ("MAIL_APIKEY", "0123456789abcdef"),
            ("DATABASE_URL", "postgres://shop:correct-horse@db/shop"),
            ("KEYCLOAK_REALM", "production"),
            ("TOKEN_FILE", "/run/token"),
        ];
        let credentials = spellings(variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        let masked = |text| masked_with(text, &credentials);
        assert_eq!(masked("0123456789abcdef, correct-horse, 0123456").as_deref(), Some("***, ***, ***"));
        assert_eq!(masked("Bearer abcdefghijklmnop sk-abcdefghijklmnop").as_deref(), Some("Bearer *** ***"));
        assert_eq!(masked("production /run/token task-abcdefghijklmnop 0123456 items"), None);
    }
}
