//! Implements `App::run_session`, which starts or continues one session on a worker in this process, and returns its result. Meanwhile it
//! tells the cluster that the process is alive, and the user what the session waits for.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::options::{Purpose, ServeOptions};
use super::service::Serving;
use crate::app::App;
use crate::client::routing::Attempts;
use crate::client::{StartOptions, v1};
use crate::error::{Error, ErrorKind};
use crate::logging;
use crate::payload::{Decode, Encode, Payload};
use crate::workflow::Workflow;

const ATTEND_INTERVAL: Duration = Duration::from_millis(500);
const ATTEND_TIMEOUT: Duration = Duration::from_secs(2);

impl App {
    /// Runs one session and its descendants on the current Tokio runtime, and returns its result.
    ///
    /// # Errors
    /// Those of [`serve`](Self::serve) and of [`Handle::result_or_paused`](crate::client::Handle::result_or_paused).
    pub async fn run_session<I: Encode, O: Decode>(self, workflow: Workflow<I, O>, input: &I) -> Result<O, Error> {
        self.run_session_with(workflow, input, StartOptions::default(), ServeOptions::default()).await
    }

    /// Like [`run_session`](Self::run_session). If a session has the [id](StartOptions::id), it continues, or its result is returned.
    pub async fn run_session_with<I: Encode, O: Decode>(
        self,
        workflow: Workflow<I, O>,
        input: &I,
        start: StartOptions,
        options: ServeOptions,
    ) -> Result<O, Error> {
        let name = workflow.name();
        if name != self.name() && self.local_name(name).is_none() {
            return Err(Error::new(ErrorKind::Usage, format!("`{name}` is not a workflow of app `{}`", self.name())));
        }
        let input = input.encode()?;
        let serving = self.serve(ServeOptions { purpose: Purpose::Run, ..options }).await?;
        let result = Box::pin(serving.run(name, &input, start, pending())).await;
        serving.shutdown().await;
        result?.decode().map_err(|error| error.context(format_args!("the result of `{name}`")))
    }
}

impl Serving {
    /// Starts or continues a session, and waits for its result or for `interruption`.
    pub(crate) async fn run(
        &self,
        workflow: &str,
        input: &Payload,
        mut start: StartOptions,
        interruption: impl Future<Output = ()>,
    ) -> Result<Payload, Error> {
        start.0.run_registration.clone_from(&self.run_registration);
        // Without an input, the call continues the session that has the id.
        start.0.reuse_existing |= *input == Payload::default();
        let session = self.client().start_with(workflow, input, start).await?;
        let id = session.id();
        let warning = self.attend(id, false).await.warning;
        if !warning.is_empty() {
            logging::warn(warning);
        }
        let result = tokio::select! {
            result = session.result_or_paused() => result,
            never = self.follow(id) => match never {},
            () = interruption => Err(Error::new(ErrorKind::Other, format!("interrupted\nhint: continue with `--id{}{}`", if id.starts_with('-') { '=' } else { ' ' }, shell_word(id)))),
        };
        self.attend(id, true).await;
        result.map_err(|error| {
            let word = format!("{}{}", if id.starts_with('-') { "-- " } else { "" }, shell_word(id));
            let hint =
                format!("remove the cause, run `rekindle session resume {word}`, and run this again with that id");
            if error.kind() == ErrorKind::Paused {
                Error::new(error.kind(), format!("{error}\nhint: {hint}"))
            } else {
                error
            }
        })
    }

    async fn follow(&self, id: &str) -> Infallible {
        let mut previous = String::new();
        let mut reported = String::new();
        let mut rounds = 0_u64;
        let mut threshold = 2;
        loop {
            sleep(ATTEND_INTERVAL).await;
            let waiting = self.attend(id, false).await.waiting;
            rounds = if waiting == previous { rounds + 1 } else { 0 };
            if rounds >= threshold && !waiting.is_empty() && waiting != reported {
                logging::warn(&waiting);
                reported.clone_from(&waiting);
                // A queue of children would otherwise get a line each.
                threshold *= 2;
            }
            previous = waiting;
        }
    }

    /// The wait for the result reports an unreachable cluster, which in turn notices a run that has left silently.
    async fn attend(&self, id: &str, leaving: bool) -> v1::AttendRunReply {
        if self.run_registration.is_empty() {
            return v1::AttendRunReply::default();
        }
        let request = v1::AttendRunRequest { id: id.to_owned(), registration: self.run_registration.clone(), leaving };
        let call =
            Attempts::new(&self.client().router).call(&request, |mut api, it| async move { api.attend_run(it).await });
        timeout(ATTEND_TIMEOUT, call).await.ok().and_then(Result::ok).unwrap_or_default()
    }
}

fn shell_word(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+=@%,:".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
