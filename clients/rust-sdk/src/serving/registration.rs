//! Registers an attached worker's app with the nodes, asks them for its agents, and builds the frame that identifies the worker to those.

use std::fs;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};

use super::options::{Purpose, ServeOptions};
use crate::app::Revision;
use crate::client::routing::{Attempts, Router};
use crate::client::{ClientBuilder, v1};
use crate::error::Error;
use crate::instance::matching::executable::BUILD;
use crate::logging;

/// A field of `/proc/PID/stat`, counted from the one after the command.
const START_TIME_FIELD: usize = 19;

pub(super) struct Registration {
    pub(super) client: ClientBuilder,
    request: v1::RegisterWorkerRequest,
    /// Identifies the worker to all agents.
    process: String,
    state: Mutex<State>,
}

struct State {
    router: Arc<Router>,
    reply: v1::RegisterWorkerReply,
    is_current: bool,
    warning: String,
}

impl Registration {
    pub(super) fn new(revision: Revision, options: &ServeOptions, client: ClientBuilder) -> Result<Self, Error> {
        // The next build replaces the file while this process serves.
        let code = *LazyLock::force(&BUILD);
        let sources = revision.sources.into_iter().collect();
        let request = v1::RegisterWorkerRequest {
            revision: Some(v1::DeployRequest { manifest: revision.manifest, sources, ..Default::default() }),
            version: options.version.clone(),
            code,
            roles: options.served_roles().to_vec(),
            run: if options.purpose == Purpose::Run { rand::random_range(1..1 << 52) } else { 0 },
        };
        let router = client.clone().build()?.router;
        let state =
            State { router, reply: v1::RegisterWorkerReply::default(), is_current: false, warning: String::new() };
        Ok(Registration { client, request, process: format!("{:032x}", rand::random::<u128>()), state: state.into() })
    }

    pub(super) fn router(&self) -> Arc<Router> {
        Arc::clone(&self.state().router)
    }

    /// Empty unless the cluster knows the worker as a private run.
    pub(super) fn of_run(&self) -> String {
        let reply = &self.state().reply;
        if reply.is_run { reply.registration.clone() } else { String::new() }
    }

    /// The cluster no longer knows the revision.
    pub(super) fn invalidate(&self) {
        self.state().is_current = false;
    }

    /// Picks up a file that was rotated. One that is being written keeps its previous content.
    pub(super) fn reload_credentials(&self) {
        if let Ok(client) = self.client.clone().build() {
            self.state().router = client.router;
        }
    }

    /// Registers the app unless that is done, and returns the agents to serve.
    pub(super) async fn locate(&self) -> Result<Vec<v1::WorkerAgent>, Error> {
        let router = self.router();
        if !self.state().is_current {
            let reply = Attempts::new(&router)
                .call(&self.request, |mut api, it| async move { api.register_worker(it).await })
                .await?;
            reply.warnings.iter().for_each(logging::warn);
            let mut state = self.state();
            state.reply = reply;
            state.is_current = true;
        }
        let request = v1::LocateAgentsRequest { app: self.state().reply.app.clone() };
        let reply =
            Attempts::new(&router).call(&request, |mut api, it| async move { api.locate_agents(it).await }).await?;
        let previous = std::mem::replace(&mut self.state().warning, reply.warning.clone());
        if reply.warning != previous && !reply.warning.is_empty() {
            logging::warn(reply.warning);
        }
        Ok(reply.agents)
    }

    pub(super) fn attach_frame(&self, agent: &str, max_steps: Option<u32>) -> Value {
        let State { router, reply, .. } = &*self.state();
        let values = |key: &str| -> Vec<_> {
            router.settings.metadata.get_all(key).iter().flat_map(|value| value.to_str()).collect()
        };
        let host = nix::unistd::gethostname().unwrap_or_else(|_| "worker".into());
        let mut frame = json!({
            "type": "attach",
            "protocol": 3,
            "agent": agent,
            "app": reply.app,
            "version": self.request.version,
            "roles": self.request.roles,
            "registration": reply.registration,
            "name": format!("{}:{}", host.to_string_lossy(), std::process::id()),
            "secrets": values("rekindle-secret"),
            "process": self.process,
            "origin": origin(),
            "max_steps": max_steps,
        });
        if let Some(token) = values("authorization").pop() {
            frame["authorization"] = token.into();
        }
        frame
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Names this process to its kernel, so that an agent on the same Linux host can prove its death.
fn origin() -> Option<Value> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    Some(json!({
        "boot": fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim(),
        "namespace": fs::read_link("/proc/self/ns/pid").ok()?.to_str()?,
        "pid": std::process::id(),
        "started": stat.rsplit_once(')')?.1.split_whitespace().nth(START_TIME_FIELD)?,
    }))
}
