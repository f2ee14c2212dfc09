//! Digests the arguments of a call field by field, so that the agent can match a replay's calls with its records.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::frames::RequestSignature;
use crate::payload::digest;

/// Names the digest scheme. Any change to the digests needs another.
const VERSION: &str = "rs1";
/// Further fields count as part of their parent, unless they are exempt.
const MAX_FIELDS: usize = 64;
const MAX_ENTRIES: usize = 250;
const MAX_PATH_BYTES: usize = 128;
/// An array at the top with so many items may be a tuple of arguments.
const MAX_POSITIONS: usize = 16;
const CALLBACK_PATH: &str = "/api/v1/callbacks/";
const RANK: &str = "(rank)";
const DURATION: &str = "@duration";
const DATE: &str = "@date";

/// The values at one path. The items of an array share their paths.
#[derive(Default)]
struct Field {
    text: String,
    objects: usize,
    is_required: bool,
}

pub(crate) struct Signer<'a> {
    varies: &'a [String],
    /// The names of the fields that have taken defaults.
    defaults: &'a BTreeSet<String>,
    fields: BTreeMap<String, Field>,
}

impl<'a> Signer<'a> {
    pub(crate) fn new(varies: &'a [String], defaults: &'a BTreeSet<String>) -> Self {
        Signer { varies, defaults, fields: BTreeMap::new() }
    }

    /// The value's objects must be sorted.
    pub(crate) fn add(&mut self, name: &str, value: &Value) {
        match value {
            Value::Array(items) if items.len() <= MAX_POSITIONS => {
                self.field(name).text += &format!("{}(", items.len());
                for (at, item) in items.iter().enumerate() {
                    self.walk(&format!("{name}.{at}"), item, false, true);
                }
            }
            _ => self.walk(name, value, false, true),
        }
        self.field(name).is_required = true;
    }

    /// An entry of `varies` that refers to nothing.
    pub(crate) fn unused(&self) -> Option<&'a String> {
        self.varies.iter().find(|entry| *entry != "*" && !self.fields.keys().any(|path| refers(entry, path)))
    }

    pub(crate) fn finish(self, pauses: bool) -> RequestSignature {
        let exempt = self.fields.keys().filter(|path| self.is_exempt(path));
        let varies = exempt.chain(self.varies.iter().find(|entry| *entry == "*")).cloned().collect();
        // The agent pairs unknown names by digest, but a field's name is part of its meaning.
        let entry =
            |(path, field): (String, Field)| (path.clone(), digest(path + " " + &field.text), !field.is_required);
        let opaque = self.fields.len() > MAX_ENTRIES;
        let arguments = self.fields.into_iter().take(MAX_ENTRIES).map(entry).collect();
        RequestSignature { version: VERSION, arguments, varies, code: None, opaque, pauses, order: None }
    }

    fn is_exempt(&self, path: &str) -> bool {
        self.varies.iter().any(|entry| refers(entry, path))
    }

    fn field(&mut self, path: &str) -> &mut Field {
        self.fields.entry(path.to_owned()).or_default()
    }

    fn walk(&mut self, path: &str, value: &Value, is_default: bool, may_split: bool) {
        let field = self.field(path);
        field.is_required |= !is_default && !is_empty(value);
        match value {
            Value::Array(items) => {
                field.text += &format!("{}[", items.len());
                for item in items {
                    self.walk(path, item, is_default, may_split);
                }
            }
            Value::Object(members) => {
                field.text.push('{');
                field.objects += 1;
                let number = field.objects;
                for (key, member) in members {
                    let inner = format!("{path}.{key}");
                    if may_split && self.admits(&inner, key) {
                        self.field(&inner).text += &format!("{number}:");
                        self.walk(&inner, member, is_default || self.defaults.contains(key), true);
                    } else {
                        self.field(path).text += &format!("{}.{key}", key.len());
                        self.walk(path, member, is_default, false);
                    }
                }
                self.field(path).text.push('}');
            }
            leaf => field.text += &(without_origins(&leaf.to_string()) + ","),
        }
    }

    /// Whether a field gets an entry of its own. A key that is no identifier is data.
    fn admits(&self, path: &str, key: &str) -> bool {
        let is_name = key.starts_with(char::is_alphabetic) && key.chars().all(|it| it.is_alphanumeric() || it == '_');
        let fits =
            (is_name && self.fields.len() < MAX_FIELDS) || self.fields.contains_key(path) || self.is_exempt(path);
        fits && path.len() <= MAX_PATH_BYTES
    }
}

/// The agent gives equal requests their records in the order of the requests, but a call gets its key before it is awaited. `rank`
/// is the number of calls of its name that had been made, and not awaited, at that time.
pub(crate) fn add_rank(signature: &mut RequestSignature, rank: u64) {
    if rank > 0 && signature.opaque {
        signature.code = signature.code.map(|code| code ^ rank);
    } else if rank > 0 {
        signature.arguments.push((RANK.to_owned(), rank, true));
        signature.varies.push(RANK.to_owned());
    }
}

/// When a wait or a timer ends, in milliseconds.
#[derive(Clone, Copy)]
pub(crate) enum WaitEnd {
    After(u64),
    At(u64),
}

/// The end is exempt: the session keeps the recorded deadline, and a trial reports the change.
pub(crate) fn of_wait(about: Option<Box<RequestSignature>>, end: Option<WaitEnd>, pauses: bool) -> RequestSignature {
    let mut signature = about.map_or_else(|| Signer::new(&[], &BTreeSet::new()).finish(pauses), |about| *about);
    signature.arguments.extend(end.map(|end| match end {
        WaitEnd::After(ms) => (DURATION.to_owned(), ms, true),
        WaitEnd::At(ms) => (DATE.to_owned(), ms, true),
    }));
    signature.varies.extend([DATE, DURATION].map(str::to_owned));
    signature
}

/// An entry may omit the name of the argument, and its position in a tuple.
fn refers(entry: &str, path: &str) -> bool {
    let below = path.split_once('.').map(|(_, below)| below);
    let in_item = below.and_then(|below| below.split_once('.')).filter(|(at, _)| at.parse::<usize>().is_ok());
    entry == path || below == Some(entry) || in_item.is_some_and(|(_, field)| field == entry)
}

/// Whether it is what `Default` gives for its type.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
    }
}

/// The address in a callback's URL may change while a session runs.
fn without_origins(text: &str) -> String {
    let parts = text.split_inclusive(CALLBACK_PATH);
    parts
        .map(|part| part.rsplit_once("http").filter(|_| part.ends_with(CALLBACK_PATH)).map_or(part, |(head, _)| head))
        .collect()
}
