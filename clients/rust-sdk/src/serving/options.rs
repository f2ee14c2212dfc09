//! Defines `ServeOptions`, the options of an attached worker, such as its version, its roles and its grace period at a shutdown.

use std::time::Duration;

use crate::client::ClientBuilder;
use crate::error::{Error, ErrorKind};

const DEFAULT_GRACE: Duration = Duration::from_secs(25);
/// A longer one could overflow a deadline.
const MAX_GRACE: Duration = Duration::from_secs(365 * 86_400);

/// The options of [`App::serve`](crate::App::serve).
#[derive(Clone, Debug)]
#[must_use]
pub struct ServeOptions {
    pub(crate) version: String,
    pub(crate) roles: Option<Vec<String>>,
    pub(super) grace: Duration,
    pub(super) max_steps: Option<u32>,
    pub(super) client: ClientBuilder,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Service,
    /// The process does nothing else, so it waits for an unreachable cluster.
    Command,
    /// It serves one session, with its descendants.
    Run,
}

impl Default for ServeOptions {
    fn default() -> Self {
        ServeOptions {
            version: String::new(),
            roles: None,
            grace: DEFAULT_GRACE,
            max_steps: None,
            client: ClientBuilder::default(),
            purpose: Purpose::Service,
        }
    }
}

impl ServeOptions {
    /// The version of this code, such as the tag of its image. Default: `default`.
    pub fn version(self, version: &str) -> Self {
        ServeOptions { version: version.to_owned(), ..self }
    }

    /// The roles to serve, if other services have the rest.
    pub fn roles(self, roles: &[&str]) -> Self {
        ServeOptions { roles: Some(roles.iter().map(|role| (*role).to_owned()).collect()), ..self }
    }

    /// How long running steps may take to finish at a shutdown. Default: 25 s.
    pub fn grace(self, grace: Duration) -> Self {
        ServeOptions { grace: grace.min(MAX_GRACE), ..self }
    }

    /// How many steps run at once. Others wait, or move to another worker. Default: no limit.
    pub fn max_steps(self, steps: u32) -> Self {
        ServeOptions { max_steps: Some(steps), ..self }
    }

    /// The cluster and the credentials. Without endpoints here or in `REKINDLE_ENDPOINTS`, a cluster is embedded in `.rekindle`.
    pub fn client(self, client: ClientBuilder) -> Self {
        ServeOptions { client, ..self }
    }

    /// Empty for all.
    pub(crate) fn served_roles(&self) -> &[String] {
        self.roles.as_deref().unwrap_or_default()
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        let problem = if self.max_steps == Some(0) {
            "`max_steps` must be positive; omit it for no limit"
        } else if self.roles.as_ref().is_some_and(Vec::is_empty) {
            "`roles` is empty; name the roles to serve, or omit it to serve all"
        } else if self.client.has_credentials() && !self.client.names_cluster() {
            "a token, a secret or a certificate is set, but no cluster is named\nhint: set REKINDLE_ENDPOINTS"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Usage, problem))
    }
}
