//! Defines `Handle`, with which a client reads and controls one session: its status, result, signals and outputs.

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;

use super::feeds::{self, Items};
use super::models::{LogLine, Question, SessionInfo, Status, StreamEvent};
use super::rollback::{Repair, Rewind, Rollback};
use super::routing::{Attempts, Router};
use super::v1::{self, AppAction};
use crate::error::{Error, ErrorKind};
use crate::payload::{Decode, Encode, VALUE_BYTES};

/// A session. Every call fails with [`ErrorKind::UnknownSession`] if it does not exist.
#[derive(Clone)]
pub struct Handle {
    pub(super) router: Arc<Router>,
    pub(super) id: String,
    pub(super) created: bool,
}

impl Handle {
    /// The session's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the call that returned this handle created the session.
    pub fn created(&self) -> bool {
        self.created
    }

    /// Waits until the session has finished, and returns its result. Limit the wait with `tokio::time::timeout`.
    ///
    /// Writes a warning to standard error if the session has [orphaned steps](SessionInfo::orphaned_steps).
    ///
    /// # Errors
    /// [`ErrorKind::Failed`], [`ErrorKind::Cancelled`], [`ErrorKind::TimedOut`] or [`ErrorKind::Terminated`] if it did not
    /// complete, and [`ErrorKind::Payload`] if the result does not match `T`.
    pub async fn result<T: Decode>(&self) -> Result<T, Error> {
        self.wait(false).await
    }

    /// Like [`result`](Self::result), but fails with [`ErrorKind::Paused`] if the session pauses.
    pub async fn result_or_paused<T: Decode>(&self) -> Result<T, Error> {
        self.wait(true).await
    }

    /// The session's state, with its steps, recoveries and open questions.
    pub async fn status(&self) -> Result<SessionInfo, Error> {
        let request = v1::AppGetRequest { id: self.id.clone() };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.get(it).await }).await?.try_into()
    }

    /// Sends a message as an external role. It is buffered until the protocol allows it.
    pub async fn signal<T: Encode + ?Sized>(&self, role: &str, label: &str, payload: &T) -> Result<(), Error> {
        self.send_as(role, label, payload, 0).await
    }

    /// Sends a message as the answer to a question.
    ///
    /// # Errors
    /// [`ErrorKind::StaleQuestion`] if the question is no longer open.
    pub async fn answer<T: Encode + ?Sized>(&self, question: &Question, label: &str, payload: &T) -> Result<(), Error> {
        self.send_as(&question.role, label, payload, question.number).await
    }

    /// A role's outputs, until the session has finished. `None` is the role that returns the result.
    pub fn outputs<T: Decode + Send + 'static>(&self, role: Option<&str>) -> Items<T> {
        self.outputs_after(role, 0, true)
    }

    /// A role's outputs after the first `skipped`. Without `follow`, only those that exist now.
    pub fn outputs_after<T: Decode + Send + 'static>(
        &self,
        role: Option<&str>,
        skipped: u64,
        follow: bool,
    ) -> Items<T> {
        let (id, role) = (self.id.clone(), role.unwrap_or_default().to_owned());
        feeds::outputs(&self.router, v1::AppOutputsRequest { id, role, after: skipped, follow })
    }

    /// The provisional output of a role, or of all roles, and its retractions, until the session has finished.
    pub fn stream<T: Decode + Send + 'static>(&self, role: Option<&str>) -> Items<StreamEvent<T>> {
        self.stream_of(role, false)
    }

    /// Like [`Handle::stream`], but merged with the streams of the descendants that the token covers. Each event names its session,
    /// and the values of a child that a rollback replaces are retracted.
    pub fn stream_with_children<T: Decode + Send + 'static>(&self, role: Option<&str>) -> Items<StreamEvent<T>> {
        self.stream_of(role, true)
    }

    fn stream_of<T: Decode + Send + 'static>(&self, role: Option<&str>, children: bool) -> Items<StreamEvent<T>> {
        let role = role.unwrap_or_default().to_owned();
        feeds::stream(&self.router, v1::AppStreamRequest { id: self.id.clone(), role, after: 0, children })
    }

    /// The session's log; with `follow`, until the session has finished.
    pub fn logs(&self, follow: bool) -> Items<LogLine> {
        feeds::logs(&self.router, v1::AppLogsRequest { id: self.id.clone(), after: 0, follow })
    }

    /// Cancels every role and then runs the compensations. Does not wait for them.
    pub async fn cancel(&self, reason: &str) -> Result<(), Error> {
        self.control(AppAction::Cancel, reason).await
    }

    /// Stops the session at once, without cleanup or compensations.
    pub async fn terminate(&self, reason: &str) -> Result<(), Error> {
        self.control(AppAction::Terminate, reason).await
    }

    /// Stops running the session until [`resume`](Self::resume).
    pub async fn pause(&self, reason: &str) -> Result<(), Error> {
        self.control(AppAction::Pause, reason).await
    }

    /// Continues a paused session.
    pub async fn resume(&self) -> Result<(), Error> {
        self.control(AppAction::Resume, "").await
    }

    /// Like [`resume`](Self::resume), but a role whose replay differs keeps what it now does, and its dependants roll back.
    pub async fn resume_with_rollback(&self) -> Result<(), Error> {
        self.act(AppAction::Resume, v1::AppControlRequest { rollback: true, ..Default::default() }).await
    }

    /// Like [`resume`](Self::resume), after you have undone these calls yourself. Give each by its name, or as the pause shows it.
    /// An equal call then runs again.
    pub async fn resume_with_undone(&self, calls: &[&str]) -> Result<(), Error> {
        let undone = calls.iter().map(|call| (*call).to_owned()).collect();
        self.act(AppAction::Resume, v1::AppControlRequest { undone, ..Default::default() }).await
    }

    /// Like [`resume`](Self::resume), after the pause of a repair. The answers in `keep` still count, and those in `ask_again` do
    /// not. Each is a signal's name or number. `"callback"` keeps the URLs of callbacks and links, or has them replaced.
    pub async fn resume_with_answers(&self, keep: &[&str], ask_again: &[&str]) -> Result<(), Error> {
        self.resume_repair(&[], keep, ask_again).await
    }

    /// Like [`resume_with_answers`](Self::resume_with_answers), and accepts that the steps and children in `confirm` stay in effect
    /// and may happen twice. The pause of the repair names them.
    pub async fn resume_repair(&self, confirm: &[&str], keep: &[&str], ask_again: &[&str]) -> Result<(), Error> {
        let [confirm, keep, ask_again] =
            [confirm, keep, ask_again].map(|names| names.iter().map(|it| (*it).to_owned()).collect());
        self.act(AppAction::ResumeRepair, v1::AppControlRequest { confirm, keep, ask_again, ..Default::default() })
            .await
    }

    /// Like [`resume`](Self::resume), after a pause for results that no code has taken. The steps in `undo` are compensated, and
    /// each of the others must be in `keep`.
    pub async fn resume_untaken(&self, keep: &[&str], undo: &[&str]) -> Result<(), Error> {
        let [keep, undo] = [keep, undo].map(|names| names.iter().map(|it| (*it).to_owned()).collect());
        self.act(AppAction::ResumeRepair, v1::AppControlRequest { keep, undo, ..Default::default() }).await
    }

    /// Like [`resume`](Self::resume), but changed requests take their recorded outcomes. A stranded session first moves to the
    /// latest revision.
    pub async fn resume_with_changes(&self) -> Result<(), Error> {
        let (id, action) = (self.id.clone(), AppAction::Resume.into());
        let request =
            v1::AppControlRequest { request_id: request_id(), id, action, accept_changes: true, ..Default::default() };
        Attempts::waiting(&self.router)
            .call(&request, |mut api, it| async move { api.control(it).await })
            .await
            .map(drop)
    }

    /// Takes a role back to before a step, with the roles that depend on it, and returns the plan. The steps past that line are
    /// compensated if they can be, and run again. A paused session is resumed.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if another effect lacks its [`confirm`](Rewind::confirm), or an answer its [`keep`](Rewind::keep) or
    /// [`ask_again`](Rewind::ask_again). The message names them, and nothing has changed.
    pub async fn rewind(&self, to: Rewind) -> Result<Rollback, Error> {
        self.go_back(String::new(), to).await
    }

    /// Corrects a step, and redoes only the calls that change because of it. Returns the plan.
    ///
    /// The step gets its [`result`](Rewind::result), or runs again. A later call keeps its outcome if it is equal and follows the same
    /// effects. The other effects are compensated, and the session first pauses if one cannot be.
    pub async fn repair(&self, repair: impl Into<Repair>) -> Result<Rollback, Error> {
        let Repair(mut request) = repair.into();
        let options = request.options.get_or_insert_default();
        (options.request_id, options.id) = (request_id(), self.id.clone());
        let reply =
            Attempts::waiting(&self.router).call(&request, |mut api, it| async move { api.repair(it).await }).await?;
        self.warn(&reply.warning);
        Ok(Rollback::of(reply.plan.unwrap_or_default()))
    }

    /// Marks the orphaned steps with this key or name as handled, or all of them. The session may have finished.
    pub async fn resolve(&self, step: Option<&str>, reason: &str) -> Result<(), Error> {
        if step == Some("") {
            return Err(Error::new(ErrorKind::Invalid, "the name of the step is empty"));
        }
        let (step, reason) = (step.unwrap_or_default().to_owned(), reason.to_owned());
        let request = v1::AppResolveRequest { request_id: request_id(), id: self.id.clone(), step, reason };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.resolve(it).await }).await.map(drop)
    }

    /// Like [`rewind`](Self::rewind), in a new session with this id. This session is unchanged, and may have finished.
    pub async fn fork(&self, id: &str, to: Rewind) -> Result<Rollback, Error> {
        if id.is_empty() {
            return Err(Error::new(ErrorKind::Invalid, "the id of a fork is empty"));
        }
        self.go_back(id.to_owned(), to).await
    }

    /// Reports what a trial replay has found.
    fn warn(&self, warning: &str) {
        if !warning.is_empty() {
            let _ = writeln!(io::stderr(), "warning: session `{}` {warning}", self.id);
        }
    }

    async fn go_back(&self, fork_as: String, Rewind(to): Rewind) -> Result<Rollback, Error> {
        let request = v1::AppRewindRequest { request_id: request_id(), id: self.id.clone(), fork_as, ..to };
        let has_trial = (request.upgrade || request.result.is_some()) && request.fork_as.is_empty();
        let attempts = if has_trial { Attempts::waiting(&self.router) } else { Attempts::new(&self.router) };
        let reply = attempts.call(&request, |mut api, it| async move { api.rewind(it).await }).await?;
        self.warn(&reply.warning);
        Ok(Rollback::of(reply.plan.unwrap_or_default()))
    }

    /// Changes the size of a family at the head of the session's next loop.
    pub async fn resize(&self, family: &str, members: u32) -> Result<(), Error> {
        let sizes = [(family.to_owned(), members)].into();
        self.act(AppAction::Resize, v1::AppControlRequest { sizes, ..Default::default() }).await
    }

    /// Moves the session to the latest revision: at once if it is not running and the protocol is the same, and otherwise at
    /// the head of its next loop.
    pub async fn upgrade(&self) -> Result<(), Error> {
        self.upgrade_and_report().await.map(drop)
    }

    /// Like [`upgrade`](Self::upgrade). If the session could not be replayed against the new code first, returns the reason.
    pub async fn upgrade_and_report(&self) -> Result<Option<String>, Error> {
        let (id, action) = (self.id.clone(), AppAction::Upgrade.into());
        let request = v1::AppControlRequest { request_id: request_id(), id, action, ..Default::default() };
        let reply =
            Attempts::new(&self.router).call(&request, |mut api, it| async move { api.control(it).await }).await?;
        self.warn(&reply.warning);
        Ok(Some(reply.unchecked).filter(|reason| !reason.is_empty()))
    }

    /// Removes a finished session from the history, which frees its id.
    pub async fn delete(&self) -> Result<(), Error> {
        self.control(AppAction::Delete, "").await
    }

    async fn wait<T: Decode>(&self, or_paused: bool) -> Result<T, Error> {
        let request = v1::AppWaitRequest { id: self.id.clone(), or_paused, details: false };
        let session = Attempts::waiting(&self.router).call(&request, |mut api, it| async move { api.wait(it).await });
        let SessionInfo { id, status, reason, result, orphaned_steps, .. } = session.await?.try_into()?;
        if let Some(first) = orphaned_steps.first() {
            let what = match first.fate.as_str() {
                "changed" => "changed requests, which got the outcomes of the recorded ones",
                "unclear" => "unclear failures, which may have taken effect",
                _ => "orphaned steps, whose effects may remain",
            };
            let problem = format!("session `{id}` has {what}, such as `{}`", first.name);
            let _ = writeln!(io::stderr(), "warning: {problem}; `Handle::status` lists them all");
        }
        let (kind, ending) = match status {
            Status::Completed => {
                return result.decode().map_err(|error| error.context(format!("the result of `{id}`")));
            }
            Status::Failed => (ErrorKind::Failed, "failed"),
            Status::Cancelled => (ErrorKind::Cancelled, "was cancelled"),
            Status::TimedOut => (ErrorKind::TimedOut, "timed out"),
            Status::Terminated => (ErrorKind::Terminated, "was terminated"),
            Status::Paused => (ErrorKind::Paused, "is paused"),
            Status::Delayed | Status::Queued | Status::Running | Status::Waiting => {
                (ErrorKind::Other, "has not finished")
            }
        };
        let separator = if reason.is_empty() { "" } else { ": " };
        Err(Error::new(kind, format!("session `{id}` {ending}{separator}{reason}")))
    }

    async fn send_as<T: Encode + ?Sized>(
        &self,
        role: &str,
        label: &str,
        payload: &T,
        question: u64,
    ) -> Result<(), Error> {
        let request = v1::AppSignalRequest {
            request_id: request_id(),
            id: self.id.clone(),
            role: role.to_owned(),
            label: label.to_owned(),
            payload: Some(payload.encode()?.within(VALUE_BYTES, "the signal")?.into()),
            question,
        };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.signal(it).await }).await.map(drop)
    }

    async fn control(&self, action: AppAction, reason: &str) -> Result<(), Error> {
        self.act(action, v1::AppControlRequest { reason: reason.to_owned(), ..Default::default() }).await
    }

    async fn act(&self, action: AppAction, details: v1::AppControlRequest) -> Result<(), Error> {
        let request =
            v1::AppControlRequest { request_id: request_id(), id: self.id.clone(), action: action.into(), ..details };
        Attempts::new(&self.router).call(&request, |mut api, it| async move { api.control(it).await }).await.map(drop)
    }
}

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&self.id).finish()
    }
}

/// Every attempt of a call has the same id, so that a retry has no second effect.
pub(super) fn request_id() -> Vec<u8> {
    rand::random::<[u8; 16]>().into()
}
