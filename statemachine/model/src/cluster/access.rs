//! Defines the permission levels of clients, and the sessions and apps to which a client's access is limited.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A client's permission level. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Permission {
    /// View sessions, protocols, nodes, agents and worker logs.
    Read,
    /// Register protocols and manage sessions, which includes running programs.
    Operate,
    /// Manage nodes and agents, and create tokens.
    Admin,
}

/// A client's permission level, and the sessions and apps that it applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub permission: Permission,
    /// The prefix of the permitted session names. Empty for all sessions.
    pub sessions: String,
    /// The prefix of the apps that the client may deploy and start, also as children, and whose sessions it may access. Empty for all apps.
    pub apps: String,
    /// For a worker token, the roles that it may serve; empty for all. `apps` is then the whole name of its app.
    pub worker: Option<BTreeSet<String>>,
    /// This worker token only attaches workers. It can neither read nor change a session as a client.
    pub only_serves: bool,
    /// The client sees no value of a session, and cannot run code of its own.
    pub hides_values: bool,
    /// When the token stops working, in milliseconds of Unix time.
    pub expires_at_ms: Option<u64>,
}

/// A one-way digest of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDigest(pub [u8; 32]);

impl Access {
    /// This permission for all sessions and apps.
    pub fn unlimited(permission: Permission) -> Self {
        Access {
            permission,
            sessions: String::new(),
            apps: String::new(),
            worker: None,
            only_serves: false,
            hides_values: false,
            expires_at_ms: None,
        }
    }

    /// `now_ms` is called only if the token can expire.
    pub fn has_expired(&self, now_ms: impl FnOnce() -> u64) -> bool {
        self.expires_at_ms.is_some_and(|expiry| expiry <= now_ms())
    }

    pub fn is_limited(&self) -> bool {
        !self.sessions.is_empty() || !self.apps.is_empty()
    }

    /// Whether this covers a session of a deployment file. Such a session belongs to no app, so an app prefix alone never covers it.
    pub fn covers(&self, session: &str) -> bool {
        session.starts_with(&self.sessions) && (self.apps.is_empty() || !self.sessions.is_empty())
    }

    /// Whether this covers a session of an app. A prefix may reach into the workflow's name, as in `shop.etl`.
    pub fn covers_app_session(&self, (app, workflow): (&str, &str), session: &str) -> bool {
        if self.worker.is_some() {
            return app == self.apps;
        }
        let rest = self.apps.strip_prefix(app).and_then(|rest| rest.strip_prefix('.'));
        let covers_workflow = !workflow.is_empty() && rest.is_some_and(|prefix| workflow.starts_with(prefix));
        (app.starts_with(&self.apps) || covers_workflow) && session.starts_with(&self.sessions)
    }

    /// Whether the client may attach a worker for these roles or, if there are none, for the whole app.
    pub fn may_serve(&self, app: &str, roles: &BTreeSet<String>) -> bool {
        let covers = |own: &BTreeSet<String>| own.is_empty() || (!roles.is_empty() && roles.is_subset(own));
        self.permission >= Permission::Operate
            && !self.hides_values
            && self.sessions.is_empty()
            && self.manages(app)
            && self.worker.as_ref().is_none_or(covers)
    }

    /// Whether the client may list, deploy and delete an app. Without an app prefix, the session prefix applies.
    pub fn manages(&self, app: &str) -> bool {
        if self.worker.is_some() {
            return app == self.apps;
        }
        app.starts_with(if self.apps.is_empty() { &self.sessions } else { &self.apps })
    }
}
