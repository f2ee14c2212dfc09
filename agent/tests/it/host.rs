//! A test host: an agent, and the events that it reports.

use std::ffi::OsString;
use std::sync::Arc;

use rekindle_agent::{Agent, AgentConfig, LocalEvent, RunningAgent};
use rekindle_model::ids::AgentId;
use tokio::sync::mpsc;

use crate::leader::{Leader, TEST_TIMEOUT};

pub(crate) struct Host {
    pub(crate) agent: RunningAgent,
    events: mpsc::UnboundedReceiver<LocalEvent>,
}

/// The configuration of an agent whose keeper is this test binary.
pub(crate) fn config(id: &str, endpoints: &[&str]) -> AgentConfig {
    let keeper = ["/proc/self/exe", "is_the_keeper", "--exact", "--ignored", "--nocapture"].map(OsString::from);
    AgentConfig::new(AgentId(id.to_owned()), endpoints.iter().map(ToString::to_string).collect(), keeper.into())
}

pub(crate) fn listener() -> std::net::TcpListener {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap()
}

impl Host {
    /// Starts the agent `one`.
    pub(crate) async fn start(leader: &Leader) -> Self {
        Self::with(config("one", &[&leader.address])).await
    }

    pub(crate) async fn with(mut config: AgentConfig) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        config.hook = Arc::new(move |event| drop(sender.send(event.clone())));
        let listener = listener();
        let address = listener.local_addr().unwrap().to_string();
        Host { agent: Agent::start(config, listener, address).await.unwrap(), events }
    }

    /// Skips to the next event that `is_wanted` accepts.
    pub(crate) async fn event(&mut self, is_wanted: impl Fn(&LocalEvent) -> bool) {
        let search = async { while !is_wanted(&self.events.recv().await.unwrap()) {} };
        tokio::time::timeout(TEST_TIMEOUT, search).await.expect("the event in time");
    }
}
