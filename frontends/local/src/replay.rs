//! Replays recorded sessions against the user's code, outside a cluster, to check that it can continue them (trial replays). The agent's
//! core runs in this process, and the user's process is its only worker.
//!
//! The connection carries frames of worker protocol 2. The worker begins with [`Request`]s on instance 0, and the last frame is
//! a `close` with the report or an error. Time is real, because only the worker knows when a role is blocked.
//!
//! The code of one service cannot replay a session alone. For its check, the frames are relayed to an agent of the cluster instead.

mod pipe;
mod relay;
mod trials;

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use futures::{Stream, stream};
use rekindle_console::sessions::{snapshot, verdicts};
use rekindle_model::revision::RevisionSpec;
use rekindle_node::apps::{Exported, service_revision};
use rekindle_proto::v1;
use rekindle_rpc::Client;
use serde::Deserialize;
use serde_json::json;
use tokio::fs::File;

pub use self::pipe::Pipe;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Request {
    /// The body is a file of `session export` or `session snapshot`.
    Session { path: PathBuf },
    /// The last request. The body is a [`Revision`].
    Replay,
}

/// What the worker would register.
#[derive(Deserialize)]
struct Revision {
    manifest: String,
    sources: BTreeMap<String, String>,
    roles: BTreeSet<String>,
}

/// The code on trial.
pub struct Candidate {
    pub spec: Arc<RevisionSpec>,
    /// Its roles, if other services have the rest.
    roles: BTreeSet<String>,
    revision: v1::DeployRequest,
    files: Vec<(PathBuf, bytes::Bytes)>,
}

impl Candidate {
    /// Reads the worker's requests.
    pub async fn receive(pipe: &mut Pipe) -> Result<Self> {
        let mut files = Vec::new();
        let Revision { manifest, sources, roles } = loop {
            let frame = pipe.read::<Request>().await?;
            match frame.header {
                Request::Session { path } => files.push((path, frame.body)),
                Request::Replay => break serde_json::from_slice(&frame.body)?,
            }
        };
        let spec = service_revision(&manifest, &roles, |path| sources.get(path).cloned());
        let spec = trials::in_one_process(&spec.map_err(anyhow::Error::msg)?).with_recovery_tables();
        let revision = v1::DeployRequest { manifest, sources: sources.into_iter().collect(), ..<_>::default() };
        Ok(Candidate { spec: Arc::new(spec), roles, revision, files })
    }

    pub fn is_one_service(&self) -> bool {
        !self.roles.is_empty()
    }

    /// Has the cluster replay its sessions in this worker and in those of the other services. The inner error says why it cannot.
    pub async fn replay_in_cluster(
        &self,
        pipe: &mut Pipe,
        client: &Client,
    ) -> Result<Result<v1::DeployCheckReply, String>> {
        relay::check(client, pipe, self.revision.clone(), self.roles.iter().cloned().collect()).await
    }

    /// Replays the sessions, and lists each in the result.
    pub async fn replay(
        &self,
        pipe: &mut Pipe,
        sessions: impl Stream<Item = Result<Exported>>,
    ) -> Result<v1::DeployCheckReply> {
        trials::run(pipe, &self.spec, &self.roles, sessions).await
    }
}

/// Replays the files that a test sends on standard input.
pub async fn serve() -> Result<()> {
    let input = std::io::stdin().as_fd().try_clone_to_owned()?;
    let output = std::io::stdout().as_fd().try_clone_to_owned()?;
    let mut pipe = Pipe::new(File::from_std(input.into()), File::from_std(output.into()));
    let farewell = match replay_files(&mut pipe).await {
        Ok(checked) => {
            json!({"type": "close", "report": verdicts::json(&checked), "message": verdicts::text(&checked)})
        }
        Err(error) => json!({"type": "close", "message": format!("{error:#}")}),
    };
    pipe.close(&farewell).await;
    Ok(())
}

async fn replay_files(pipe: &mut Pipe) -> Result<v1::DeployCheckReply> {
    let candidate = Candidate::receive(pipe).await?;
    let app = &candidate.spec.app;
    let sessions = candidate.files.iter().map(|(path, content)| {
        let (id, state) = snapshot::parse(path, &String::from_utf8_lossy(content))?;
        let session = Exported::decode(id, &state).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(session.app() == app, "{} is a session of app `{}`, not of `{app}`", path.display(), session.app());
        Ok(session)
    });
    candidate.replay(pipe, stream::iter(sessions)).await
}
