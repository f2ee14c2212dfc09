//! Turns a panic of a role or a step into an error, so that it does not affect the other instances of the process.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

use futures::FutureExt;

use crate::error::Result;

thread_local! {
    /// Where this thread last panicked. The payload of a panic does not include it.
    static LOCATION: Cell<Option<String>> = const { Cell::new(None) };
}

pub(crate) fn record_locations() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let _ = LOCATION.try_with(|location| location.set(info.location().map(ToString::to_string)));
        previous(info);
    }));
}

pub(crate) async fn catch<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    AssertUnwindSafe(future).catch_unwind().await.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
        let location = LOCATION.take().map_or_default(|location| format!(" at {location}"));
        Err(format!("panicked{location}: {}", text.unwrap_or("no message")).into())
    })
}
