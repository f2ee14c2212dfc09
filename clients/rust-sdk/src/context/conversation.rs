//! Implements the calls of `Context` that build on `send` and `receive`: `ask`, `messages`, and `link`, which asks through a secret URL.

use std::panic::Location;

use futures::{Stream, stream};
use serde_json::{Value, json};

use super::Context;
use super::address::Address;
use super::web::FORM_BYTES;
use crate::error::{Error, ErrorKind};
use crate::frames::ToAgent;
use crate::instance::credit::Emission;
use crate::instance::mailbox::Message;
use crate::payload::{Encode, VALUE_BYTES};

impl Context {
    /// Calls [`send`](Self::send), and then [`receive`](Self::receive) for the reply.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if `to` is a family, which needs [`Family::ask`](crate::Family::ask).
    #[track_caller]
    pub fn ask<T: Encode + ?Sized>(
        &self,
        to: &str,
        label: &str,
        payload: &T,
    ) -> impl Future<Output = Result<Message, Error>> {
        let location = Location::caller();
        async move {
            if self.instance.start.families.contains_key(to) || to.ends_with("[*]") || to.contains("..") {
                let problem = format!("`Context::ask` returns one reply, but `{to}` is a family; use `Family::ask`");
                return Err(Error::new(ErrorKind::Usage, problem));
            }
            self.send_at(location, to, label, payload).await?;
            self.receive(to).await
        }
    }

    /// Calls [`receive`](Self::receive) for each item. The stream ends at the label `until`, and omits that message. An `on demand`
    /// role needs no such label.
    ///
    /// ```
    /// # async fn role(ctx: rekindle_sdk::Context) -> rekindle_sdk::Result {
    /// use futures::TryStreamExt;
    ///
    /// let mut jobs = ctx.messages("main", Some("stop"));
    /// while let Some(job) = jobs.try_next().await? {
    ///     ctx.send("main", "done", &job.decode::<u64>()?.pow(2)).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn messages<'a>(
        &'a self,
        from: &'a str,
        until: Option<&'a str>,
    ) -> impl Stream<Item = Result<Message, Error>> + Send + Unpin + 'a {
        Box::pin(stream::try_unfold((), move |()| async move {
            let message = self.receive(from).await?;
            Ok((until != Some(message.label.as_str())).then_some((message, ())))
        }))
    }

    /// Sends a question to an external role, and returns a secret URL through which that role can answer it.
    ///
    /// The page shows the payload, and offers the labels that the protocol allows. Hand out the URL in a step, and then
    /// [`receive`](Self::receive) the answer.
    ///
    /// # Errors
    /// Those of [`send`](Self::send), and [`ErrorKind::Usage`] if the address of the HTTP API is not known.
    #[track_caller]
    pub fn link<T: Encode + ?Sized>(
        &self,
        to: &str,
        label: &str,
        payload: &T,
    ) -> impl Future<Output = Result<String, Error>> {
        self.link_with(to, label, payload, json!({}))
    }

    /// Like [`link`](Self::link). `schemas` is an object with the JSON schemas of the answers' payloads, by label. They give the page
    /// its fields, and refuse a wrong answer.
    ///
    /// # Errors
    /// Also [`ErrorKind::Limit`] if the schemas exceed 8 KiB.
    #[track_caller]
    pub fn link_with<T: Encode + ?Sized>(
        &self,
        to: &str,
        label: &str,
        payload: &T,
        schemas: Value,
    ) -> impl Future<Output = Result<String, Error>> {
        let location = Location::caller();
        async move {
            let (payload, form) = (payload.encode()?.within(VALUE_BYTES, "the message")?, schemas.to_string());
            if form.len() > FORM_BYTES {
                return Err(Error::new(ErrorKind::Limit, "the schemas of a link exceed 8 KiB"));
            }
            self.instance.note_call("a send", None, None);
            self.instance.admit("link", None).await?;
            let question =
                format!("/{}", blake3::hash(&[format!("{to}/{label}/").as_bytes(), &payload.data[..]].concat()));
            let (key, address) = Address::next(&self.instance, &mut *self.instance.enter_protocol("link")?, &question);
            let (url, link) = (address.url()?, Some(Box::new(json!({"to": to, "label": label, "form": form}))));
            let opening =
                ToAgent::Callback { token: address.token, key, closed: false, public_url: address.base, link };
            let send = self.note_send(location, to, label)?;
            self.spend(Emission::Question(Box::new((opening, send))), payload).await?;
            Ok(url)
        }
    }
}
