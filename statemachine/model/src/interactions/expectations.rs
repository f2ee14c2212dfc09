//! The type and the web form of each signal or callback that a role expects, and the state of each web callback.
//!
//! A *web callback* stays open until its role has accepted a delivery. Each delivery is a request, and the reply is the role's verdict.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits;
use crate::values::payload::Payload;

/// The content type of a web callback's delivery: the value as a line of JSON, a line with the headers, and the raw body.
pub const DELIVERY: &str = "application/vnd.rekindle.callback";
/// The estimated size of an entry without its form.
const ENTRY_BYTES: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectation {
    /// A JSON object with an optional `schema` and `prompt`.
    pub form: String,
    pub is_web: bool,
    /// The role has accepted a delivery.
    pub is_used: bool,
    /// The signal numbers of the deliveries without a verdict.
    pub pending: Vec<u64>,
    /// Higher for newer entries.
    order: u64,
}

/// By the name of a callback, or by [`signal_key`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectations(BTreeMap<String, Expectation>);

impl Expectations {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&Expectation> {
        self.0.get(name)
    }

    /// Stores a form, and deletes the oldest entry beyond the limit that is not of an open callback.
    pub fn describe(&mut self, name: &str, form: &str, is_web: bool, is_open: impl Fn(&str) -> bool) {
        let order = self.0.values().map(|it| it.order + 1).max().unwrap_or(0);
        let entry = self.0.entry(name.to_owned()).or_default();
        if !entry.is_used {
            (entry.form, entry.is_web, entry.order) = (form.to_owned(), is_web, order);
        }
        let closed = || self.0.iter().filter(|(name, _)| !is_open(name));
        if closed().count() > limits::EXPECTATIONS
            && let Some(oldest) = closed().min_by_key(|(_, it)| it.order).map(|(name, _)| name.clone())
        {
            self.0.remove(&oldest);
        }
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// Notes a signal with this label. Returns whether it is a delivery that the role has to judge.
    pub fn deliver(&mut self, label: &str, signal: u64) -> bool {
        let web = self.0.get_mut(label).filter(|it| it.is_web);
        web.map(|it| it.pending.push(signal)).is_some()
    }

    /// Takes a verdict. Returns the name of the callback that it uses up.
    pub fn judge(&mut self, signal: u64, is_accepted: bool) -> Option<String> {
        let (name, entry) = self.0.iter_mut().find(|(_, it)| it.pending.contains(&signal))?;
        entry.pending.retain(|number| *number != signal);
        is_accepted.then(|| {
            *entry = Expectation { is_web: true, is_used: true, order: entry.order, ..Expectation::default() };
            name.clone()
        })
    }

    pub(crate) fn used(&self) -> Vec<String> {
        self.0.iter().filter(|(_, it)| it.is_used).map(|(name, _)| name.clone()).collect()
    }

    pub fn bytes(&self) -> usize {
        self.0.values().map(|it| ENTRY_BYTES + it.form.len()).sum()
    }
}

/// Waits for one name may expect different types.
pub fn signal_key(name: &str, type_name: &str) -> String {
    format!("{name}\t{type_name}")
}

/// The key under which the verdict on a delivery is stored.
pub fn delivery_key(callback: &str, delivery: &Payload) -> [u8; 16] {
    let hash = blake3::Hasher::new().update(callback.as_bytes()).update(&delivery.data).finalize();
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}

/// The value in a delivery, without the headers, which may hold credentials.
pub fn delivered_value(payload: &Payload) -> Option<Payload> {
    let line = payload.data.split(|byte| *byte == b'\n').next().filter(|_| payload.content_type == DELIVERY)?;
    Some(Payload::json(String::from_utf8_lossy(line)))
}
