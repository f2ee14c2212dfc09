//! Warns of a probably renamed field: a value from another program has an unknown field, and lacks one that has a default.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;

use crate::error::shortened;
use crate::frames::{Port, ToAgent};
use crate::logging::is_replaying;
use crate::payload::fields::Mismatch;
use crate::payload::{Decode, Payload};

/// The check parses a value again, so of the larger ones under one name it takes only the first.
const CHEAP_BYTES: usize = 64 << 10;
const PATH_BYTES: usize = 200;

tokio::task_local! {
    static CURRENT: Reader;
}

struct Reader {
    port: Port,
    /// The names of the values that need no further check.
    settled: RefCell<BTreeSet<String>>,
}

/// Sends the warnings about what this role decodes to its session's log.
pub(crate) fn watch<F: Future>(port: Port, role: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Reader { port, settled: RefCell::default() }, role)
}

/// `payload` must have decoded as a `T`.
pub(crate) fn check<T: Decode>(what: impl Display, payload: &Payload) {
    let _ = CURRENT.try_with(|Reader { port, settled }| {
        let what = what.to_string();
        if is_replaying() || settled.borrow().contains(&what) {
            return;
        }
        let Mismatch { ignored, missing, .. } = T::mismatch(payload);
        let pair =
            ignored.iter().find_map(|lost| Some((lost, missing.iter().find(|fresh| parent(fresh) == parent(lost))?)));
        if let Some((lost, fresh)) = pair {
            let reading = format!(
                "`{}` ignores `{}` and gives `{fresh}` its default",
                type_name::<T>(),
                shortened(lost, PATH_BYTES)
            );
            let text = format!("{what} has an unknown field: {reading}, which is wrong if that is a rename");
            port.write(ToAgent::Log { level: "warning".to_owned(), text });
        }
        if pair.is_some() || payload.data.len() > CHEAP_BYTES {
            settled.borrow_mut().insert(what);
        }
    });
}

fn parent(path: &str) -> &str {
    path.rsplit_once('.').map_or("", |(parent, _)| parent)
}
