//! Detects a role that also waits for a future which the agent does not know, such as a timer of Tokio. The SDK warns of this, because such
//! a future cannot wake an evicted session.
//!
//! The role is polled with one waker, and the SDK's calls register another. So any clone of the first belongs to a foreign future.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::sync::Notify;

/// The fields `relay` and `role`.
const OWN_REFERENCES: usize = 2;

#[derive(Default)]
pub(crate) struct Wakeup {
    pub(crate) woken: AtomicBool,
    pub(crate) notify: Notify,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        self.notify.notify_one();
    }
}

struct Relay(Arc<Wakeup>);

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
    }
}

pub(crate) struct Wakers {
    relay: Arc<Relay>,
    role: Waker,
    calls: Waker,
    ignores_foreign: AtomicBool,
}

impl Wakers {
    pub(crate) fn new() -> Self {
        let wakeup = Arc::new(Wakeup::default());
        let relay = Arc::new(Relay(Arc::clone(&wakeup)));
        Wakers { role: Arc::clone(&relay).into(), relay, calls: wakeup.into(), ignores_foreign: AtomicBool::new(false) }
    }

    /// Both wakers set it.
    pub(crate) fn wakeup(&self) -> &Wakeup {
        &self.relay.0
    }

    pub(crate) fn context(&self) -> Context<'_> {
        Context::from_waker(&self.role)
    }

    /// Awaits the answer to a call of the SDK.
    pub(crate) async fn call<T>(&self, answer: impl Future<Output = T>) -> T {
        let mut answer = pin!(answer);
        poll_fn(|context| {
            if context.waker().will_wake(&self.role) {
                return answer.as_mut().poll(&mut Context::from_waker(&self.calls));
            }
            // A combinator such as `FuturesUnordered` holds the role's waker for calls and foreign futures alike.
            self.ignore_foreign();
            answer.as_mut().poll(context)
        })
        .await
    }

    pub(crate) fn ignore_foreign(&self) {
        self.ignores_foreign.store(true, Ordering::Relaxed);
    }

    /// Whether a future that is no call of the SDK is known to wait.
    pub(crate) fn has_foreign_wait(&self) -> bool {
        !self.ignores_foreign.load(Ordering::Relaxed) && Arc::strong_count(&self.relay) > OWN_REFERENCES
    }
}
