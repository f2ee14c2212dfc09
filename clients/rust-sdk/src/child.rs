//! Sessions that a role starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use crate::error::{Error, ErrorKind, shortened};
use crate::frames::{ChildStatus, Flow, KEY_BYTES, ToAgent};
use crate::instance::Instance;
use crate::instance::matching::decodings::{self, Source};
use crate::instance::matching::signatures::add_rank;
use crate::payload::{Decode, Encode, Payload, VALUE_BYTES, milliseconds};

type Answer = oneshot::Receiver<(ChildStatus, Payload)>;

/// A child session that has not started, from [`Context::child`](crate::Context::child).
///
/// Its calls fail with [`ErrorKind::Failed`], [`ErrorKind::TimedOut`], [`ErrorKind::Cancelled`] or [`ErrorKind::Terminated`]
/// if the child cannot start or does not complete.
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
        }
    }

    /// Names the child: its id is `SESSION:ROLE:KEY`. A key may be used repeatedly. Default: the app's name.
    ///
    /// It is also the child's key for [`App::max_concurrent_per_key`](crate::App::max_concurrent_per_key).
    pub fn key(mut self, key: &str) -> Self {
        shortened(key, KEY_BYTES).clone_into(&mut self.flow.get_or_insert_default().key);
        ChildCall { name: shortened(key, 200).replace(char::is_control, " "), ..self }
    }

    /// Among waiting sessions, a higher one comes first. Default: 0.
    pub fn priority(mut self, priority: i32) -> Self {
        self.flow.get_or_insert_default().priority = priority;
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
        let (key, (ended, end)) = (self.unique_key(), oneshot::channel());
        async move {
            let instance = self.request(key?, None, Some(ended))?;
            result(&instance, end).await
        }
    }

    /// Returns once the child has started. The role saves no checkpoint while it holds a [`Child`] that has not finished.
    pub fn start(self) -> impl Future<Output = Result<Child, Error>> + Send {
        let (key, (started, start), (ended, end)) = (self.unique_key(), oneshot::channel(), oneshot::channel());
        async move {
            let instance = self.request(key?, Some(started), Some(ended))?;
            Ok(Child { id: outcome(&instance, start).await?.0, instance, end })
        }
    }

    /// Starts a child that is not cancelled with its parent, and returns its id.
    pub fn detach(self) -> impl Future<Output = Result<String, Error>> + Send {
        let (key, (started, start)) = (self.unique_key(), oneshot::channel());
        async move {
            let instance = self.request(key?, Some(started), None)?;
            Ok(outcome(&instance, start).await?.0)
        }
    }

    /// Keys follow the order of the calls, because `select!` may poll futures in a random order.
    fn unique_key(&self) -> Result<(String, u64), Error> {
        Ok(self.instance.state_for("child")?.requests.ranked_key(format!("call/{}", self.name)))
    }

    fn request(
        self,
        (key, rank): (String, u64),
        started: Option<oneshot::Sender<(ChildStatus, Payload)>>,
        ended: Option<oneshot::Sender<(ChildStatus, Payload)>>,
    ) -> Result<Arc<Instance>, Error> {
        let ChildCall { instance, app, name, input, compared, timeout_ms, sizes, flow } = self;
        // No key may look like another one with a suffix.
        let mut name = name.replace('~', "~~");
        let input = input?.within(VALUE_BYTES, "the input of a child session")?;
        // The first use of a key before any checkpoint names the child as it is.
        let (round, occurrence) = key.split('/').next().zip(key.rsplit('/').next()).unwrap_or_default();
        if (round, occurrence) != ("0", "1") {
            name += &format!("~{round}.{occurrence}");
        }
        let mut state = instance.enter("child")?;
        instance.store_choices(&mut state, true);
        let [started, request] = [started, ended].map(|answer| {
            let (answer, number) = (answer?, state.requests.next_number());
            state.children.insert(number, answer);
            Some(number)
        });
        state.requests.note_awaited(&key);
        let mut signature =
            instance.sign(&mut state, &[("input", compared.as_ref()), ("sizes", sizes.compared().as_ref())], &[]);
        if let Some(signature) = &mut signature {
            add_rank(signature, rank);
        }
        drop(state);
        instance
            .port
            .write_with(ToAgent::Call { started, request, key, name, app, timeout_ms, sizes, flow, signature }, input);
        Ok(instance)
    }
}

/// A child session that has started.
pub struct Child {
    id: String,
    instance: Arc<Instance>,
    end: Answer,
}

impl Child {
    /// Its id, which begins with the parent's.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for the session and returns its result.
    pub async fn result<T: Decode>(self) -> Result<T, Error> {
        result(&self.instance, self.end).await
    }
}

async fn result<T: Decode>(instance: &Instance, end: Answer) -> Result<T, Error> {
    let (id, result) = outcome(instance, end).await?;
    decodings::decode(instance, Source::Foreign(&id), &format!("the result of child session `{id}`"), &result)
}

/// The id and the result in a `child` frame.
async fn outcome(instance: &Instance, answer: Answer) -> Result<(String, Payload), Error> {
    let (ChildStatus { id, status, reason, .. }, result) = instance.answer(answer).await?;
    let (kind, ending) = match status.as_str() {
        "queued" | "completed" => return Ok((id, result)),
        "cancelled" => (ErrorKind::Cancelled, "was cancelled"),
        "timed_out" => (ErrorKind::TimedOut, "timed out"),
        "terminated" => (ErrorKind::Terminated, "was terminated"),
        _ => (ErrorKind::Failed, "failed"),
    };
    Err(Error::new(kind, format!("child session `{id}` {ending}: {reason}")))
}
