//! Implements the calls of `Context` with which a role and clients talk outside the protocol: signals, requests, callbacks and labels.

use std::fmt;
use std::marker::PhantomData;
use std::panic::Location;
use std::time::Duration;

use futures::channel::oneshot;

use super::Context;
use super::address::Address;
use super::web::Web;
use crate::error::{Error, ErrorKind, shortened};
use crate::frames::ToAgent;
use crate::instance::inbox::Received;
use crate::instance::matching::decodings::{self, Source};
use crate::instance::matching::signatures::WaitEnd;
use crate::instance::{Dropped, Instance};
use crate::payload::{Decode, Encode, Payload, milliseconds};

const VALUE_BYTES: usize = 512 << 10;
const NAME_BYTES: usize = 64;
const REASON_BYTES: usize = 4_000;

/// A wait for a signal, which [`Context::signal`] prepares.
///
/// Signals may arrive early, and keep their order. Dropping a wait's future loses none. A payload that does not decode is
/// refused to its sender, or else pauses the session until an operator discards it.
#[must_use]
pub struct Signal<'a> {
    context: &'a Context,
    name: String,
    is_callback: bool,
    web: Option<&'a Web>,
    timeout: Option<Duration>,
    about: Option<Result<Payload, Error>>,
    /// `about`, as a replay compares it.
    compared: Option<serde_json::Value>,
    location: &'static Location<'static>,
    state: Option<Result<Payload, Error>>,
}

impl fmt::Debug for Signal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signal").field("name", &self.label()).finish_non_exhaustive()
    }
}

/// A request whose client waits for the reply.
#[derive(Debug)]
pub struct Request<T> {
    /// The decoded payload.
    pub payload: T,
    context: Context,
    number: u64,
}

/// A URL to which one HTTP POST can be sent without a token. Dropping it makes the URL invalid.
///
/// The role saves no checkpoint while it has one.
pub struct Callback<T> {
    context: Context,
    address: Address,
    is_used: bool,
    web: Option<Web>,
    value: PhantomData<fn() -> T>,
}

/// Omits the token, which is a secret.
impl<T> fmt::Debug for Callback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callback").field("session", &self.address.session).finish_non_exhaustive()
    }
}

impl Context {
    /// Prepares a wait for the signal or request of this name, which has 1 to 64 bytes.
    ///
    /// ```
    /// # async fn role(ctx: rekindle_sdk::Context, amount: u64) -> rekindle_sdk::Result {
    /// let day = std::time::Duration::from_secs(86_400);
    /// let approved = ctx.signal("approve").about(&amount).receive_within(day).await? == Some(true);
    /// let request = ctx.signal("add").request::<String>().await?;
    /// request.reply(&1)?;
    /// # Ok(()) }
    /// ```
    #[track_caller]
    pub fn signal(&self, name: &str) -> Signal<'_> {
        Signal {
            context: self,
            name: name.to_owned(),
            is_callback: false,
            web: None,
            timeout: None,
            about: None,
            compared: None,
            location: Location::caller(),
            state: None,
        }
    }

    /// Opens a callback for a webhook or an approval link. Hand out its URL in a step, and then wait for it.
    pub fn callback<T: Decode>(&self) -> Result<Callback<T>, Error> {
        self.open_callback(None)
    }

    /// Opens a callback that decodes forms, refuses a wrong delivery without using up its URL, and answers a redelivery with 200.
    ///
    /// # Errors
    /// [`ErrorKind::Limit`] if the prompt and the schema exceed 8 KiB.
    pub fn web_callback<T: Decode>(&self, web: Web) -> Result<Callback<T>, Error> {
        self.open_callback(Some(web))
    }

    fn open_callback<T: Decode>(&self, web: Option<Web>) -> Result<Callback<T>, Error> {
        let form = web.as_ref().unwrap_or(&Web::default()).form::<T>()?;
        let mut state = self.instance.enter("callback")?;
        let (key, address) = Address::next(&self.instance, &mut state, "");
        let (token, public_url) = (address.token.clone(), address.base.clone());
        state.checkpoint_holds += 1;
        state.callbacks.insert(token.clone());
        self.instance.port.write(ToAgent::Expect { name: token.clone(), callback: true, web: web.is_some(), form });
        self.instance.port.write(ToAgent::Callback { token, key, closed: false, public_url, link: None });
        Ok(Callback { context: self.clone(), address, is_used: false, web, value: PhantomData })
    }

    /// Replaces the value that [`Handle::query`](crate::client::Handle::query) returns, also after the session has finished.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value cannot be encoded, and [`ErrorKind::Limit`] above 512 KiB.
    pub async fn publish<T: Encode + ?Sized>(&self, value: &T) -> Result<(), Error> {
        let payload = small(value, "the published value")?;
        self.instance.admit("publish", None).await?;
        let is_catching_up = self.instance.enter("publish")?.requests.progress.is_catching_up();
        self.emit(ToAgent::Publish { resumed: self.restored.is_some() && !is_catching_up }, payload).await
    }

    /// Sets a label by which [`Client::list`](crate::Client::list) finds the session.
    ///
    /// # Errors
    /// [`ErrorKind::Limit`] if the key or the value exceeds 256 bytes.
    pub fn label(&self, key: &str, value: &str) -> Result<(), Error> {
        drop(self.instance.enter("label")?);
        crate::labels::check(key, value)?;
        self.instance.port.write(ToAgent::Label { key: key.to_owned(), value: value.to_owned() });
        Ok(())
    }

    /// The labels with which the session started, without the cluster's own, such as `parent`. [`Context::label`] does not change
    /// them, so replays and forks read the same. Logs have them in a span of the target `rekindle::labels` and the level `DEBUG`.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] below feature level 12.
    pub fn labels(&self) -> Result<&std::collections::BTreeMap<String, String>, Error> {
        crate::labels::of(&self.instance.start, "labels")
    }
}

impl Signal<'_> {
    /// Shows clients what is being asked, such as the refund to approve. Only a signal that names this question then counts,
    /// so a repeated click cannot answer the next one.
    pub fn about<T: Encode + ?Sized>(self, subject: &T) -> Self {
        Signal { about: Some(small(subject, "the subject of a question")), compared: subject.compared(), ..self }
    }

    /// Saves this state with the wait, as [`Context::checkpoint`] does, so that a nondeterministic role can leave its worker meanwhile.
    /// The restored role must come back to this call without another one.
    pub fn state<T: Encode + ?Sized>(self, state: &T) -> Self {
        Signal { state: Some(state.encode()), ..self }
    }

    /// Returns the payload of the next signal.
    pub async fn receive<T: Decode>(self) -> Result<T, Error> {
        Ok(self.next(false).await?.ok_or_else(ended)?.payload)
    }

    /// Returns the payload of the next signal, or `None` after a durable timeout.
    pub async fn receive_within<T: Decode>(self, timeout: Duration) -> Result<Option<T>, Error> {
        Ok(Signal { timeout: Some(timeout), ..self }.next(false).await?.map(|request| request.payload))
    }

    /// Returns the next request, which a client sends with [`Handle::request`](crate::client::Handle::request).
    pub async fn request<T: Decode>(self) -> Result<Request<T>, Error> {
        self.next(true).await?.ok_or_else(ended)
    }

    /// Returns the next request, or `None` after a durable timeout.
    pub async fn request_within<T: Decode>(self, timeout: Duration) -> Result<Option<Request<T>>, Error> {
        Signal { timeout: Some(timeout), ..self }.next(true).await
    }

    async fn next<T: Decode>(mut self, is_request: bool) -> Result<Option<Request<T>>, Error> {
        let (instance, about) = (&*self.context.instance, self.about.take().transpose()?);
        let name = &self.name;
        if !(1..=NAME_BYTES).contains(&name.len()) || name.starts_with('@') || name.chars().any(char::is_control) {
            let problem =
                format!("{name:?} cannot name a signal: use 1 to {NAME_BYTES} printable bytes, without a leading `@`");
            return Err(Error::new(ErrorKind::Usage, problem));
        }
        instance.admit("signal", None).await?;
        if let Some(state) = self.state.clone().transpose()? {
            self.context.instance.enter("signal")?.checkpoint_due = true;
            self.context.checkpoint(&state).await?;
        }
        let what = format!("the signal `{}`", self.label());
        instance.note_call(&format!("the wait for {what}"), None, (!self.is_callback).then_some(self.location));
        let deadline_ms = self.timeout.map(|timeout| instance.state().now_ms + milliseconds(timeout));
        let type_name = std::any::type_name::<T>().rsplit("::").next().unwrap_or_default().trim_end_matches('>');
        while let Some((number, payload, is_unheard)) = self.listen(deadline_ms, type_name, about.clone()).await? {
            let verified = if let Some(web) = self.web { web.unpack(payload) } else { Some(payload) };
            let Some(payload) = verified else {
                instance.log("warning", "a delivery of a callback failed verification, and is ignored");
                reject(instance, number, "the delivery failed verification", true);
                continue;
            };
            let id = format!("{name}/{number}");
            let has_reply = (is_request && !is_unheard) || self.web.is_some();
            let source = if has_reply { Source::Foreign(&id) } else { Source::Signal(&id, number) };
            match decodings::decode(instance, source, &what, &payload) {
                Ok(payload) => {
                    if self.web.is_some() {
                        instance.port.write(ToAgent::Reply { signal: number, error: None, mistyped: true });
                    }
                    return Ok(Some(Request { payload, context: self.context.clone(), number }));
                }
                Err(error) if error.kind() == ErrorKind::ReplayDiffers => return Err(error),
                Err(error) => {
                    let problem = format!("`{}` has the wrong type, and is ignored: {error}", self.label());
                    instance.log("warning", &format!("[WRONG_TYPE] signal {problem}"));
                    reject(instance, number, &format!("request {problem}"), true);
                }
            }
        }
        Ok(None)
    }

    fn label(&self) -> &str {
        if self.is_callback { "callback" } else { &self.name }
    }

    async fn listen(
        &self,
        deadline_ms: Option<u64>,
        type_name: &str,
        about: Option<Payload>,
    ) -> Result<Option<Received>, Error> {
        let (instance, exclusive) = (&*self.context.instance, about.is_some());
        let mut listening = {
            let state = &mut *self.context.instance.enter("signal")?;
            instance.store_choices(state, false);
            let has_state = self.state.is_some() && state.choices.are_guarded;
            if let Some(omission) = state.choices.omission.filter(|_| has_state) {
                instance.log("warning", &format!("the state of a wait is not saved, because {omission}"));
            }
            let saved =
                has_state && state.choices.omission.is_none() && state.choices.calls == state.requests.progress.calls();
            let shared_name = (!exclusive).then(|| self.name.clone());
            if let Some(received) = shared_name.as_ref().and_then(|name| state.inbox.take(name)) {
                return Ok(Some(received));
            }
            let answers = state.lineage.answers;
            if !exclusive && state.inbox.has_older(&self.name, answers) {
                let (location, label) = (self.location, self.label());
                let text = format!(
                    "{location}: an older wait for the signal `{label}` is still open, and gets the next one; if it has lost a race, \
                     drop its future, or keep waiting for that future"
                );
                instance.warn_once(state, &text);
            }
            let key = state.requests.key(format!("signal/{}", self.label()));
            let request = state.requests.next_number();
            let answer = state.inbox.wait(request, key.clone(), shared_name.clone(), answers);
            let timeout_ms = deadline_ms.map(|deadline| deadline.saturating_sub(state.now_ms));
            let (name, callback, type_name) = (self.name.clone(), self.is_callback, type_name.to_owned());
            let question = about.as_ref().and_then(|_| instance.sign(state, &[("about", self.compared.as_ref())], &[]));
            let signature = instance.sign_wait(state, question, timeout_ms.map(WaitEnd::After));
            let frame =
                ToAgent::Listen { request, key, name, callback, timeout_ms, type_name, exclusive, saved, signature };
            instance.port.write_with(frame, about.unwrap_or_default());
            Listening { instance, request, name: shared_name, answer }
        };
        instance.answer(&mut listening.answer).await
    }
}

/// Withdraws the request of a dropped call, or returns its signal to the inbox.
struct Listening<'a> {
    instance: &'a Instance,
    request: u64,
    name: Option<String>,
    answer: oneshot::Receiver<Option<Received>>,
}

impl Drop for Listening<'_> {
    fn drop(&mut self) {
        let (port, mut state) = (&self.instance.port, self.instance.state());
        if let (Ok(Some(Some(received))), Some(name)) = (self.answer.try_recv(), self.name.take()) {
            state.inbox.pass_on(port, name, received);
        } else if let Some(key) = state.inbox.lose_caller(self.request) {
            state.dropped.push(Dropped::Wait { key });
        }
    }
}

impl<T> Request<T> {
    /// Sends the reply. The client gets it once no failure can undo it. Only the first answer counts.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value cannot be encoded, and [`ErrorKind::Limit`] above 512 KiB.
    pub fn reply<R: Encode + ?Sized>(&self, value: &R) -> Result<(), Error> {
        let payload = small(value, "the reply")?;
        self.prepare_answer()?;
        let reply = ToAgent::Reply { signal: self.number, error: None, mistyped: false };
        self.context.instance.port.write_with(reply, payload);
        Ok(())
    }

    /// Makes the client's call fail with [`ErrorKind::Invalid`] and this reason.
    pub fn reject(&self, reason: &str) -> Result<(), Error> {
        self.prepare_answer()?;
        reject(&self.context.instance, self.number, reason, false);
        Ok(())
    }

    /// The answer of a nondeterministic role waits for its next checkpoint.
    fn prepare_answer(&self) -> Result<(), Error> {
        self.context.instance.enter("signal")?.checkpoint_due |= self.context.saves_every_round;
        Ok(())
    }
}

impl<T: Decode> Callback<T> {
    /// Treat it as a secret: it is all that its holder needs.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if the address of the HTTP API is not known.
    pub fn url(&self) -> Result<String, Error> {
        self.address.url()
    }

    /// Returns the body of the POST.
    pub async fn receive(mut self) -> Result<T, Error> {
        self.check_unused()?;
        let value = self.signal().receive().await?;
        self.is_used = true;
        Ok(value)
    }

    /// Returns the body of the POST, or `None` after a durable timeout, which makes the URL invalid.
    pub async fn receive_within(mut self, timeout: Duration) -> Result<Option<T>, Error> {
        self.wait(timeout).await
    }

    /// Like [`receive_within`](Self::receive_within), but the URL stays valid after a timeout, so the role can send a reminder and
    /// wait again.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`] if an earlier call has returned the body.
    pub async fn wait(&mut self, timeout: Duration) -> Result<Option<T>, Error> {
        self.check_unused()?;
        let value = self.signal().receive_within(timeout).await?;
        self.is_used = value.is_some();
        Ok(value)
    }

    fn check_unused(&self) -> Result<(), Error> {
        if self.is_used {
            return Err(Error::new(ErrorKind::Usage, "the callback has been received\nhint: open another one"));
        }
        Ok(())
    }

    fn signal(&self) -> Signal<'_> {
        Signal { is_callback: true, web: self.web.as_ref(), ..self.context.signal(&self.address.token) }
    }
}

impl<T> Drop for Callback<T> {
    fn drop(&mut self) {
        let instance = &self.context.instance;
        let mut state = instance.state();
        state.checkpoint_holds -= 1;
        state.callbacks.remove(&self.address.token);
        state.inbox.take(&self.address.token);
        // An aborted or failed role is dropped too, and its next incarnation still needs the callback.
        if !self.is_used {
            state.closed_callbacks.push(std::mem::take(&mut self.address.token));
        }
    }
}

fn ended() -> Error {
    Error::new(ErrorKind::Timeout, "the wait for a signal has ended")
}

fn reject(instance: &Instance, signal: u64, reason: &str, mistyped: bool) {
    instance.port.write(ToAgent::Reply { signal, error: Some(shortened(reason, REASON_BYTES).to_owned()), mistyped });
}

fn small<T: Encode + ?Sized>(value: &T, what: &str) -> Result<Payload, Error> {
    let payload = value.encode()?;
    let size = payload.data.len() + payload.content_type.len();
    if size > VALUE_BYTES {
        return Err(Error::new(ErrorKind::Limit, format!("{what} has {size} bytes, but the limit is 512 KiB")));
    }
    Ok(payload)
}
