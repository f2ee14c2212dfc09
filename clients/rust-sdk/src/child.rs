//! Defines `ChildCall`, with which a role starts a child session and waits for its result.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::{Error, ErrorKind, shortened};
use crate::frames::{ChildStatus, Flow, KEY_BYTES, ToAgent};
use crate::instance::children::{Answer, Event};
use crate::instance::matching::decodings::{self, Source};
use crate::instance::matching::signatures::add_rank;
use crate::instance::{Dropped, Instance, stop};
use crate::payload::{Decode, Encode, Payload, VALUE_BYTES, milliseconds};

/// A child session that has not started, from [`Context::child`](crate::Context::child).
///
/// Its calls fail with [`ErrorKind::Failed`], [`ErrorKind::TimedOut`], [`ErrorKind::Cancelled`] or [`ErrorKind::Terminated`]
/// if the child cannot start or does not complete. A role that returns such an error fails its session, and dropping the
/// future of `call`, `start` or [`Child::result`] cancels the child.
#[must_use = "a child starts only with `call`, `start` or `detach`"]
pub struct ChildCall {
    instance: Arc<Instance>,
    app: String,
    name: String,
    input: Result<Payload, Error>,
    compared: Option<serde_json::Value>,
    timeout_ms: Option<u64>,
    sizes: BTreeMap<String, u32>,
    flow: Option<Flow>,
    priority: Option<i32>,
    labels: BTreeMap<String, String>,
}

impl fmt::Debug for ChildCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildCall").field("app", &self.app).finish_non_exhaustive()
    }
}

impl ChildCall {
    pub(crate) fn new<T: Encode + ?Sized>(instance: &Arc<Instance>, app: &str, input: &T) -> Self {
        let (instance, app) = (Arc::clone(instance), app.to_owned());
        ChildCall {
            instance,
            name: app.clone(),
            app,
            input: input.encode(),
            compared: input.compared(),
            timeout_ms: None,
            sizes: BTreeMap::new(),
            flow: None,
            priority: None,
            labels: BTreeMap::new(),
        }
    }

    /// Names the child: its id is `SESSION:ROLE:KEY`. A key may be used repeatedly. Default: the app's name.
    ///
    /// It is also the child's key for [`App::max_concurrent_per_key`](crate::App::max_concurrent_per_key).
    pub fn key(mut self, key: &str) -> Self {
        shortened(key, KEY_BYTES).clone_into(&mut self.flow.get_or_insert_default().key);
        ChildCall { name: shortened(key, 200).replace(char::is_control, " "), ..self }
    }

    /// Among waiting sessions, a higher one comes first. Default: 0, or with [`App::inherit_priority`](crate::App::inherit_priority) that
    /// of this session.
    pub fn priority(self, priority: i32) -> Self {
        ChildCall { priority: Some(priority), ..self }
    }

    /// The key under which the child takes turns for a limit. Default: that of this session, or without one the child's own key.
    pub fn fair_key(mut self, key: &str) -> Self {
        shortened(key, KEY_BYTES).clone_into(&mut self.flow.get_or_insert_default().fair_key);
        self
    }

    /// Gives the child a label, in addition to those that it inherits from this session, or in place of one.
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.labels.insert(key.to_owned(), value.to_owned());
        self
    }

    /// Cancels the child if it has not finished in this time.
    pub fn timeout(self, timeout: Duration) -> Self {
        ChildCall { timeout_ms: Some(milliseconds(timeout).max(1)), ..self }
    }

    /// Sets the size of one of the child's families. Default: the app's own.
    pub fn size(mut self, family: &str, members: u32) -> Self {
        self.sizes.insert(family.to_owned(), members);
        self
    }

    /// Runs the child and returns its result. Cancelling the parent cancels the child.
    pub fn call<T: Decode>(self) -> impl Future<Output = Result<T, Error>> + Send {
        let key = self.unique_key();
        async move { self.request(key?, Wanted::End).await?.result().await }
    }

    /// Returns once the child has started. The role saves no checkpoint while it holds a [`Child`] that has not finished.
    pub fn start(self) -> impl Future<Output = Result<Child, Error>> + Send {
        let key = self.unique_key();
        async move {
            let mut requested = self.request(key?, Wanted::Both).await?;
            Ok(Child { id: requested.started().await?, requested })
        }
    }

    /// Starts a child that is not cancelled with its parent, and returns its id.
    pub fn detach(self) -> impl Future<Output = Result<String, Error>> + Send {
        let key = self.unique_key();
        async move { self.request(key?, Wanted::Start).await?.started().await }
    }

    /// Keys follow the order of the calls, because `select!` may poll futures in a random order.
    fn unique_key(&self) -> Result<(String, u64), Error> {
        Ok(self.instance.state_for("child")?.requests.ranked_key(format!("call/{}", self.name)))
    }

    async fn request(self, (key, rank): (String, u64), wanted: Wanted) -> Result<Requested, Error> {
        let ChildCall { instance, app, name, input, compared, timeout_ms, sizes, mut flow, priority, labels } = self;
        crate::labels::check_all(&labels)?;
        if !labels.is_empty() {
            crate::labels::of(&instance.start, "label")?;
        }
        if flow.as_ref().is_some_and(|flow| !flow.fair_key.is_empty()) {
            crate::labels::of(&instance.start, "fair_key")?;
        }
        // No key may look like another one with a suffix.
        let mut name = name.replace('~', "~~");
        let input = input?.within(VALUE_BYTES, "the input of a child session")?;
        // The first use of a key before any checkpoint names the child as it is.
        let (round, occurrence) = key.split('/').next().zip(key.rsplit('/').next()).unwrap_or_default();
        if (round, occurrence) != ("0", "1") {
            name += &format!("~{round}.{occurrence}");
        }
        instance.admit("child", Some(&app)).await?;
        let mut state = instance.enter("child")?;
        if let Some(priority) = priority.or(state.requests.child_priority) {
            flow.get_or_insert_default().priority = priority;
        }
        instance.store_choices(&mut state, true);
        state.steps.interrupt_abandoned();
        let protected = state.protects_call();
        let started = (wanted != Wanted::End).then(|| state.requests.next_number());
        let request = (wanted != Wanted::Start).then(|| state.requests.next_number());
        let start = started.map(|number| state.children.expect(number, Event::Start { end: request }, protected));
        let end =
            request.map(|number| (number, state.children.expect(number, Event::End { key: key.clone() }, protected)));
        state.requests.note_awaited(&key);
        let mut signature =
            instance.sign(&mut state, &[("input", compared.as_ref()), ("sizes", sizes.compared().as_ref())], &[]);
        if let Some(signature) = &mut signature {
            add_rank(signature, rank);
        }
        drop(state);
        let call = ToAgent::Call {
            started,
            request,
            key: key.clone(),
            name,
            app,
            timeout_ms,
            sizes,
            flow,
            labels,
            protected,
            signature,
        };
        instance.port.write_with(call, input);
        Ok(Requested { instance, key, start, end, is_awaited: false })
    }
}

/// The events of a child that the role asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Start,
    End,
    Both,
}

/// Abandons the child if it is dropped with a future that waits for it.
struct Requested {
    instance: Arc<Instance>,
    key: String,
    start: Option<Answer>,
    /// With the number of its request.
    end: Option<(u64, Answer)>,
    is_awaited: bool,
}

impl Requested {
    async fn started(&mut self) -> Result<String, Error> {
        self.is_awaited = true;
        let outcome = outcome(&self.instance, self.start.as_mut()).await;
        self.is_awaited = false;
        Ok(outcome?.0)
    }

    async fn result<T: Decode>(mut self) -> Result<T, Error> {
        self.is_awaited = true;
        let ended = outcome(&self.instance, self.end.as_mut().map(|(_, end)| end)).await;
        if let Some((request, _)) = self.end.as_ref().filter(|_| ended.is_err()) {
            self.instance.state().untaken.note_failure(*request);
        }
        let (id, result) = ended?;
        decodings::decode(&self.instance, Source::Foreign(&id), &format!("the result of child session `{id}`"), &result)
    }
}

impl Drop for Requested {
    fn drop(&mut self) {
        let Some((request, end)) = self.end.as_mut().filter(|_| self.is_awaited) else { return };
        // An error means that the end was returned, or that a stop has abandoned the child.
        let Ok(ended) = end.try_recv() else { return };
        self.instance.state().dropped.push(Dropped::Child {
            request: *request,
            key: std::mem::take(&mut self.key),
            has_ended: ended.is_some(),
            is_by_cleanup: stop::is_in_cleanup(),
        });
    }
}

/// A child session that has started. Dropping it lets the child run on.
pub struct Child {
    id: String,
    requested: Requested,
}

impl fmt::Debug for Child {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Child").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Child {
    /// Its id, which begins with the parent's.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub(crate) fn instance(&self) -> &Arc<Instance> {
        &self.requested.instance
    }

    /// Waits for the session and returns its result.
    pub async fn result<T: Decode>(self) -> Result<T, Error> {
        let instance = Arc::clone(self.instance());
        let is_exposed = instance.state().rules.settles_calls && !stop::is_in_cleanup();
        if let Some(request) = self.requested.end.as_ref().map(|(request, _)| *request).filter(|_| is_exposed) {
            instance.admit("child", None).await?;
            instance.state().children.expose(request);
        }
        self.requested.result().await
    }
}

/// The id and the result in a `child` frame.
async fn outcome(instance: &Instance, answer: Option<&mut Answer>) -> Result<(String, Payload), Error> {
    let answer =
        answer.ok_or_else(|| Error::new(ErrorKind::Usage, "the role has not asked for this event of the child"))?;
    let (child, result) = instance.answer(answer).await?;
    if child.is_success() {
        return Ok((child.id, result));
    }
    let ChildStatus { id, status, reason, .. } = child;
    // The header has the reason as people see it, with masks.
    let reason = if result.data.is_empty() { reason } else { String::from_utf8_lossy(&result.data).into_owned() };
    let (kind, ending) = match status.as_str() {
        "cancelled" => (ErrorKind::Cancelled, "was cancelled"),
        "timed_out" => (ErrorKind::TimedOut, "timed out"),
        "terminated" => (ErrorKind::Terminated, "was terminated"),
        _ => (ErrorKind::Failed, "failed"),
    };
    // No restart can change a child's outcome.
    let mark = instance.state().rules.fails_with_child.then_some(ErrorKind::Terminal);
    Err(Error::new(kind, format!("child session `{id}` {ending}: {reason}")).marked(mark))
}
