//! Defines `Web`, the options of a callback URL for a form or a webhook, and verifies the HTTP requests that arrive at that URL.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{Error, ErrorKind};
use crate::payload::Payload;

const DELIVERY: &str = "application/vnd.rekindle.callback";
pub(super) const FORM_BYTES: usize = 8 << 10;

type Verify = Box<dyn Fn(&CallbackRequest) -> bool + Send + Sync>;

/// The options of [`Context::web_callback`](crate::Context::web_callback).
#[derive(Default)]
#[must_use]
pub struct Web {
    prompt: Option<String>,
    schema: Option<Value>,
    verify: Option<Verify>,
}

impl fmt::Debug for Web {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Web").field("prompt", &self.prompt).field("schema", &self.schema).finish_non_exhaustive()
    }
}

/// The HTTP request of a delivery.
#[derive(Debug, Deserialize)]
pub struct CallbackRequest {
    /// By lower-case name, without cookies.
    pub headers: BTreeMap<String, String>,
    /// The part of the URL after `?`.
    pub query: String,
    /// The bytes as they were sent.
    #[serde(skip)]
    pub body: Bytes,
    /// That of the decoded value.
    content_type: String,
}

impl Web {
    /// The heading of the confirmation page.
    pub fn prompt(self, text: &str) -> Self {
        Web { prompt: Some(text.to_owned()), ..self }
    }

    /// The JSON schema of a struct. It gives the page its fields, and form fields their types.
    pub fn schema(self, schema: Value) -> Self {
        Web { schema: Some(schema), ..self }
    }

    /// Refuses the deliveries for which `check` is false. A replay calls it again, and must get the same answers.
    pub fn verify(self, check: impl Fn(&CallbackRequest) -> bool + Send + Sync + 'static) -> Self {
        Web { verify: Some(Box::new(check)), ..self }
    }

    pub(super) fn form<T>(&self) -> Result<String, Error> {
        let implied = || match std::any::type_name::<T>() {
            "bool" => json!({"type": "boolean"}),
            "alloc::string::String" => json!({"type": "string"}),
            "u8" | "u16" | "u32" | "u64" | "usize" | "i8" | "i16" | "i32" | "i64" => json!({"type": "integer"}),
            "f32" | "f64" => json!({"type": "number"}),
            _ => Value::Null,
        };
        let form = json!({"prompt": self.prompt, "schema": self.schema.clone().unwrap_or_else(implied)}).to_string();
        if form.len() > FORM_BYTES {
            return Err(Error::new(ErrorKind::Limit, "the prompt and the schema of a callback exceed 8 KiB"));
        }
        Ok(form)
    }

    /// The value of a delivery that passes the check. A client with a token sends a bare value.
    pub(super) fn unpack(&self, delivery: Payload) -> Option<Payload> {
        if delivery.content_type != DELIVERY {
            return Some(delivery);
        }
        let mut parts = delivery.data.splitn(3, |byte| *byte == b'\n').map(|part| delivery.data.slice_ref(part));
        let (value, about, body) = (parts.next()?, parts.next()?, parts.next()?);
        let request = CallbackRequest { body, ..serde_json::from_slice(&about).ok()? };
        self.verify.as_ref().is_none_or(|check| check(&request)).then(|| Payload {
            content_type: request.content_type,
            data: if value.is_empty() { request.body } else { value },
        })
    }
}
