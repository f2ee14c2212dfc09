//! Implements `Context::checkpoint` and `Context::restored`, which save a role's state and get it back after a restart.

use std::future::poll_fn;
use std::panic::Location;
use std::task::Poll;

use futures::channel::oneshot;

use super::Context;
use crate::error::{Error, Result};
use crate::frames::ToAgent;
use crate::instance::checkpoint::Unsent;
use crate::instance::choices::{Precaution, SMALL_CHECKPOINT_BYTES};
use crate::instance::matching::decodings::{self, Source};
use crate::instance::progress::Dispatching;
use crate::instance::upgrade;
use crate::payload::{Decode, Encode};

const MAX_CHECKPOINT_DELAYS: u64 = 10;
const DELAY_WARNING: &str = "`checkpoint` saves nothing while a child or a wait for a signal is pending, so the journal grows: \
    `detach` children, and let them signal their results";
const AMBIGUOUS_DRAW_WARNING: &str = "the restored role drew a UUID or random number on its way back to its checkpoint, from a line \
    that also draws in its loop, so that value differs from the first run; draw after the checkpoint, or mark the function that draws \
    with `#[track_caller]`";

impl Context {
    /// The state of the checkpoint from which the role resumes, if any.
    ///
    /// The values of `uuid`, `random` and `now` that a role draws before it calls this are found by their order. Later
    /// ones are found by their column and their distance from this call, so draw first where you can. A typed role has
    /// no such call, so its draws are found by column and line. It is safer to keep their values in its checkpoint.
    ///
    /// A nondeterministic role's checkpoint is stored before the effect that follows it, even if it is not due. If that
    /// is impossible, the session's log says why.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`](crate::ErrorKind::Payload) if the state does not match `T`.
    #[track_caller]
    pub fn restored<T: Decode>(&self) -> Result<Option<T>, Error> {
        self.instance.state().requests.progress.note_restored(Location::caller().line());
        let decode =
            |state| decodings::decode(&self.instance, Source::Checkpoint, "the state of the checkpoint", state);
        self.restored.as_ref().map(decode).transpose()
    }

    /// Marks the head of a loop, and saves `state` if a checkpoint is due and no other call is pending.
    ///
    /// It first compensates the steps that have succeeded after their futures were dropped.
    ///
    /// A role that resumes here starts from its first line with [`restored`](Self::restored) set, and must reach this
    /// call without repeating earlier steps or messages.
    ///
    /// ```
    /// # use rekindle_sdk::{Context, Result};
    /// # async fn role(ctx: Context) -> Result {
    /// let mut total: u64 = ctx.restored()?.unwrap_or_default();
    /// loop {
    ///     ctx.checkpoint(&total).await?;
    ///     total += ctx.receive("meter").await?.decode::<u64>()?;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Payload`](crate::ErrorKind::Payload) if the state or a compensation cannot be saved, and
    /// [`ErrorKind::Limit`](crate::ErrorKind::Limit) above 256 MiB.
    pub async fn checkpoint<T: Encode + ?Sized>(&self, state: &T) -> Result<(), Error> {
        self.save(state, None).await
    }

    pub(super) async fn save<T: Encode + ?Sized>(
        &self,
        state: &T,
        dispatching: Option<&Dispatching>,
    ) -> Result<(), Error> {
        // The requests of dropped waits would prevent the checkpoint. The driver polls after every frame.
        self.instance.send_checkpoint(&mut *self.instance.state_for("checkpoint")?);
        poll_fn(|_| if self.instance.state().inbox.is_withdrawing() { Poll::Pending } else { Poll::Ready(()) }).await;
        self.instance.compensate_unreceived().await?;
        self.instance.admit("checkpoint", None).await?;
        self.check_progress(state)?;
        let is_catching_up = self.instance.state_for("checkpoint")?.requests.progress.is_catching_up();
        let has_saved_state =
            is_catching_up && self.restored.as_ref().is_none_or(|saved| state.encode().as_ref() == Ok(saved));
        let is_held = {
            let mut own = self.instance.state();
            if has_saved_state && own.requests.progress.has_drawn_ahead() {
                self.instance.log("warning", AMBIGUOUS_DRAW_WARNING);
            }
            let passed = own.requests.progress.pass_checkpoint(dispatching.is_some(), has_saved_state);
            upgrade::follow(&self.instance, &mut own);
            let Some((number, may_save)) = passed else { return Ok(()) };
            own.checkpoint_due |= self.saves_every_round && own.saved_bytes <= SMALL_CHECKPOINT_BYTES;
            own.checkpoint_due |= self.checkpoint_every.is_some_and(|every| number.is_multiple_of(every));
            let own = &mut *own;
            let precaution = own.choices.pass(own.requests.progress.calls(), own.saved_bytes);
            own.checkpoint_due |= precaution == Precaution::Send;
            own.held_checkpoint = None;
            let is_possible = own.can_checkpoint();
            let is_delayed =
                !is_possible && own.checkpoint_due && (own.children.is_awaited() || own.inbox.is_awaited());
            own.checkpoint_delays = if is_delayed { own.checkpoint_delays + 1 } else { 0 };
            if own.checkpoint_delays == MAX_CHECKPOINT_DELAYS {
                self.instance.warn_once(own, DELAY_WARNING);
            }
            if !is_possible {
                own.choices.omission = Some("a call or a callback was pending");
                return Ok(());
            }
            let is_held = !(may_save && own.checkpoint_due);
            if is_held && precaution == Precaution::None {
                own.choices.omission = Some("its state is too large to save in every round");
                return Ok(());
            }
            is_held
        };
        let (stopped, hold) = oneshot::channel();
        {
            let (state, mut own) = (state.encode(), self.instance.state());
            let mut position = own.requests.progress.save(dispatching);
            position.now_ms = Some(own.now_ms);
            if own.stops_at_checkpoint {
                own.setup.await_next();
            }
            position.setup = own.setup.save().cloned();
            own.choices.omission = Some("it cannot be encoded");
            let unsent = match state.and_then(|state| Unsent::new(&self.instance, &own, position, state)) {
                Err(_) if is_held => return Ok(()),
                unsent => unsent?,
            };
            own.saved_bytes = unsent.payload.data.len();
            own.choices.omission = is_held.then_some("it was not due, and the role made another call first");
            if is_held {
                own.held_checkpoint = Some(unsent);
                return Ok(());
            }
            own.checkpoint_due = false;
            own.forget_requests();
            if !own.stops_at_checkpoint {
                own.unsent_checkpoint = Some(unsent);
                own.setup.await_next();
                if !own.requests.progress.has_prologue() && own.setup.save().is_none() {
                    self.instance.send_checkpoint(&mut own);
                }
                return Ok(());
            }
            self.instance.port.write_with(ToAgent::Checkpoint { stopped: true }, unsent.payload);
            own.stopped = Some(stopped);
        }
        self.instance.answer(hold).await
    }

    /// Fails if a restored role has not come back to its loop as it should.
    fn check_progress<T: Encode + ?Sized>(&self, state: &T) -> Result<(), Error> {
        let has_suspect = self.instance.state().setup.has_suspect();
        let is_unchanged = has_suspect && state.encode().ok() == self.restored;
        let own = &mut *self.instance.state();
        own.requests.pass_checkpoint();
        own.uuids.pass_checkpoint(&own.requests);
        if let Some(warning) = own.setup.pass_checkpoint(&mut own.memos, is_unchanged) {
            self.instance.log("warning", &warning);
        }
        own.leave_prologue()
    }
}
