//! Builds the URL of a callback or an approval link.

use std::fmt::Write;

use crate::error::{Error, ErrorKind};
use crate::instance::{Instance, State, progress};

const URL_VARIABLE: &str = "REKINDLE_PUBLIC_URL";

pub(super) struct Address {
    pub(super) session: String,
    pub(super) token: String,
    pub(super) base: String,
}

impl Address {
    pub(super) fn url(&self) -> Result<String, Error> {
        if self.base.is_empty() {
            let hint = "pass --web to `rekindle run`, start the nodes with --web or --public-url, or set";
            let problem = "a callback has no URL, because the address of the HTTP API is not known";
            return Err(Error::new(ErrorKind::Usage, format!("{problem}\nhint: {hint} {URL_VARIABLE}")));
        }
        let mut url = format!("{}/api/v1/callbacks/", self.base);
        for byte in self.session.bytes() {
            if byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) {
                url.push(byte.into());
            } else {
                let _ = write!(url, "%{byte:02X}");
            }
        }
        Ok(format!("{url}/{}", self.token))
    }

    /// The key and the address of the role's next callback. The key of a link has a digest of its question.
    pub(super) fn next(instance: &Instance, state: &mut State, question: &str) -> (Option<String>, Address) {
        let start = &instance.start;
        instance.store_choices(state, false);
        state.requests.progress.note_call();
        let key = state.requests.key(format!("callback{question}"));
        let (session, purpose) = state.lineage.callback(start, &key);
        let token = format!("{:032x}", progress::derive(start, &purpose));
        let base = std::env::var(URL_VARIABLE).ok().filter(|url| !url.is_empty());
        let base = base.as_ref().unwrap_or(&start.public_url).trim_end_matches('/').to_owned();
        (Some(key), Address { session, token, base })
    }
}
