//! Finds the successful steps with compensations whose results a failed `try_join!` may have dropped, so that the agent pauses the session
//! before it completes.
//!
//! A future cannot tell whether `join!` or `try_join!` polls it. So each success counts that arrived while a call was open which then failed.

use crate::frames::{Port, ToAgent};

/// Since the role's last checkpoint.
#[derive(Default)]
pub(crate) struct Untaken {
    /// The keys of the reversible successes, each with the number of the next request.
    successes: Vec<(u64, String)>,
    lost: Vec<String>,
}

impl Untaken {
    pub(crate) fn note_success(&mut self, upcoming: u64, key: String) {
        self.successes.push((upcoming, key));
    }

    /// Notes that the role gets the error of the call that began with this request.
    pub(crate) fn note_failure(&mut self, request: u64) {
        let earlier = self.successes.partition_point(|(upcoming, _)| *upcoming <= request);
        self.lost.extend(self.successes.drain(earlier..).map(|(_, key)| key));
    }

    /// Has the agent pause the session before it completes.
    pub(crate) fn report(&mut self, port: &Port) {
        for key in std::mem::take(self).lost {
            let text = format!(
                "step `{key}` succeeded beside a call that then failed, so `try_join!` may have dropped its result; if the role \
                 uses that result, give the step `.always_taken()`"
            );
            port.write(ToAgent::Log { level: "warning".to_owned(), text });
            port.write(ToAgent::Unreceived { key, untaken: true });
        }
    }
}
