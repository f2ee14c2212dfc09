//! Who may ask for what, and what the log says of changes.
//!
//! Invariants
//! * nothing is answered, and nothing done, for who has not shown a right to it; a test calls everything that there is;
//! * a token counts as the state has it at that moment: one that is revoked ends streams, too;
//! * every change that somebody asks for is a line of the log, whoever that is.

use std::borrow::Cow;
use std::sync::Arc;

use rekindle_net::relaying::origin;
use rekindle_net::secret::{Guard, Shown, same};
use rekindle_proto::convert::closed::Closed;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_statemachine::access::{Access, Right, TokenDigest};
use rekindle_statemachine::ids::TokenName;
use rekindle_statemachine::printable;
use tokio::time::Instant;
use tonic::Request;
use tonic::codegen::http::HeaderMap;

use crate::admission::rate_limit::Rates;
use crate::raft::consensus::Consensus;
use crate::state::replica::Replica;

/// What the lines about changes are told from others by.
const AUDIT: &str = "rekindle_audit";
/// A log filter under which these lines are written.
pub const AUDIT_LOG: &str = "rekindle_audit=info";
/// Characters of what somebody else wrote.
const MAX_LOGGED_CHARS: usize = 100;
const HINT: &str = "hint: pass a token with --token-file (`rekindle cluster token create` creates one), or the cluster secret with \
     --secret-file";

/// Something that a client may ask for.
pub(crate) trait Asked {
    /// What it takes.
    const RIGHT: Right;
    /// What it changes, in words for the log.
    const CHANGE: Option<&'static str>;

    fn about(&self) -> About<'_>;
}

/// What a request is about.
pub(crate) enum About<'a> {
    Session(&'a str),
    /// Something that all sessions share, so a token that is limited to some of them may not change it.
    Shared(&'a str),
    Other(Cow<'a, str>),
}

macro_rules! asked {
    ($($right:ident $request:ident $change:expr, |$asked:ident| $about:expr;)*) => {
        $(
            impl Asked for v1::$request {
                const RIGHT: Right = Right::$right;
                const CHANGE: Option<&'static str> = $change;

                fn about(&self) -> About<'_> {
                    let $asked = self;
                    $about
                }
            }
        )*
    };
}

fn named(name: &str) -> About<'_> {
    About::Other(name.into())
}

fn numbered(node: u64) -> About<'static> {
    About::Other(node.to_string().into())
}

asked! {
    Read ListProtocolsRequest None, |_asked| named("protocols");
    Read ListSessionsRequest None, |_asked| named("sessions");
    Read GetStatusRequest None, |_asked| named("status");
    Read GetMetricsRequest None, |_asked| named("metrics");
    Read WatchSessionsRequest None, |_asked| named("sessions");
    Read GetAgentRequest None, |asked| named(&asked.agent);
    Read GetSessionRequest None, |asked| About::Session(&asked.session);
    Read GetSavedSessionRequest None, |asked| About::Session(&asked.session);
    Read ListSayingsRequest None, |asked| About::Session(&asked.session);
    Read ReadOutputsRequest None, |asked| About::Session(&asked.session);
    Read QueryRoleRequest None, |asked| About::Session(&asked.session);
    Read WatchSessionRequest None, |asked| About::Session(&asked.session);
    Read ListLogsRequest None, |asked| About::Session(&asked.session);
    Read ReadLogsRequest None, |asked| About::Session(&asked.session);
    Operate RegisterProtocolRequest Some("register a protocol"), |asked| named(&asked.main);
    Operate DeleteProtocolRequest Some("delete a protocol"), |asked| About::Shared(&asked.protocol_id);
    Operate StartSessionRequest Some("start a session"), |asked| About::Session(&asked.session);
    Operate CancelSessionRequest Some("cancel a session"), |asked| About::Session(&asked.session);
    Operate DeleteSessionRequest Some("delete a session"), |asked| About::Session(&asked.session);
    Operate ResumeSessionRequest Some("resume a session"), |asked| About::Session(&asked.session);
    Operate RestartRoleRequest Some("restart a role"), |asked| About::Session(&asked.session);
    Operate MoveRoleRequest Some("move a role"), |asked| About::Session(&asked.session);
    Operate SaveSessionRequest Some("checkpoint a session"), |asked| About::Session(&asked.session);
    Operate SayRequest Some("send a signal"), |asked| About::Session(&asked.session);
    Read ListAppsRequest None, |_asked| named("apps");
    Read AppListRequest None, |_asked| named("sessions");
    Read AppGetRequest None, |asked| About::Session(&asked.id);
    Read AppWaitRequest None, |asked| About::Session(&asked.id);
    Read AppOutputsRequest None, |asked| About::Session(&asked.id);
    Read AppStreamRequest None, |asked| About::Session(&asked.id);
    Read AppLogsRequest None, |asked| About::Session(&asked.id);
    Operate DeployRequest Some("deploy an app"), |_asked| named("app");
    Operate DeleteAppRequest Some("delete an app"), |asked| About::Session(&asked.app);
    Operate AppStartRequest Some("start a session"), |asked| About::Session(&asked.id);
    Operate AppRestoreRequest Some("start a session from a snapshot"), |asked| About::Session(&asked.id);
    Operate AppSignalRequest Some("signal a session"), |asked| About::Session(&asked.id);
    Operate AppControlRequest Some("control a session"), |asked| About::Session(&asked.id);
    Admin LoseAgentRequest Some("declare an agent lost"), |asked| named(&asked.agent);
    Admin CordonAgentRequest Some("cordon, uncordon or drain an agent"), |asked| named(&asked.agent);
    Admin CreateTokenRequest Some("create a token"), |asked| named(&asked.name);
    Admin RevokeTokenRequest Some("revoke a token"), |asked| named(&asked.name);
    Admin ListTokensRequest None, |_asked| named("tokens");
    Admin AddNodeRequest Some("add a node"), |asked| named(&asked.endpoint);
    Admin JoinRequest Some("join as a node"), |asked| named(&asked.endpoint);
    Admin PromoteNodeRequest Some("promote a node"), |asked| numbered(asked.node);
    Admin RemoveNodeRequest Some("remove a node"), |asked| numbered(asked.node);
    Admin ReplaceNodeRequest Some("replace a node"), |asked| numbered(asked.node);
    Admin MoveNodeRequest Some("change a node's address"), |asked| numbered(asked.node);
    Admin TransferLeaderRequest Some("transfer leadership"), |asked| numbered(asked.node);
    Admin RaiseLevelRequest Some("raise the feature level"), |_asked| named("cluster");
    Admin SaveClusterRequest Some("back up the cluster"), |_asked| named("cluster");
}

/// Lets clients in.
pub(crate) struct Admission {
    pub(crate) guard: Guard,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    pub(crate) rates: Rates,
}

/// Somebody who asks.
#[derive(Clone)]
pub(crate) struct Caller {
    admission: Arc<Admission>,
    who: Who,
    /// Where it comes from: an address, and so a connection.
    from: Arc<str>,
}

#[derive(Clone, Debug)]
enum Who {
    /// There is nothing to show.
    Anybody,
    /// Who knows the secret of the cluster.
    Own,
    Bearer(TokenName, TokenDigest),
}

impl Admission {
    /// Lets a request in, if whoever makes it may do so.
    pub(crate) async fn admit<T: Asked>(self: &Arc<Self>, request: Request<T>) -> Result<(Caller, T), RequestError> {
        let caller = self.look(&request)?;
        let caller = caller.known().await?;
        caller.count()?;
        if T::CHANGE.is_some() && matches!(caller.who, Who::Bearer(..)) {
            // The token may have been revoked, which a new leader has in its log and has not applied.
            self.consensus.read_barrier().await?;
        }
        let asked = request.into_inner();
        caller.may(&asked)?;
        Ok((caller, asked))
    }

    /// Whether a call with these headers shows something that this node knows at this moment.
    pub(crate) fn knows(&self, headers: &HeaderMap) -> bool {
        match self.guard.look_at(headers) {
            Shown::NoNeed | Shown::Secret => true,
            Shown::Token(token) => self.access_of(&token.name, &token.digest()).is_some(),
            Shown::Nothing(_) => false,
        }
    }

    fn access_of(&self, name: &TokenName, digest: &TokenDigest) -> Option<Access> {
        let state = self.replica.state();
        let token = state.token(name).filter(|token| same(&token.digest.0, &digest.0));
        token.map(|token| token.access.clone())
    }

    /// Refuses who shows nothing, before a message is waited for.
    pub(crate) fn screen(self: &Arc<Self>, request: Request<()>) -> Result<Request<()>, RequestError> {
        if matches!(self.guard.look(&request), Shown::Nothing(_)) {
            self.look(&request)?;
        }
        Ok(request)
    }

    /// Who makes a request, by what it shows.
    pub(crate) fn look<T>(self: &Arc<Self>, request: &Request<T>) -> Result<Caller, RequestError> {
        let from: Arc<str> = origin(request).into();
        let who = match self.guard.look(request) {
            Shown::NoNeed => Who::Anybody,
            Shown::Secret => Who::Own,
            Shown::Token(token) => Who::Bearer(token.name.clone(), token.digest()),
            Shown::Nothing(shown) => {
                self.guard.complain(&from, shown);
                return Err(stranger(shown));
            }
        };
        Ok(Caller { admission: Arc::clone(self), who, from })
    }
}

const UNKNOWN: &str = "a token that is not known, or was revoked";

fn stranger(shown: &str) -> RequestError {
    let message = format!("this cluster requires authentication, and the call carries {shown}\n{HINT}");
    RequestError::Unauthenticated { message }
}

impl Caller {
    /// The same, if it is somebody whom the cluster knows.
    pub(crate) async fn known(self) -> Result<Self, RequestError> {
        if self.access().is_ok() {
            return Ok(self);
        }
        // A token may have been made a moment ago, which this node has not heard of yet.
        self.admission.consensus.read_barrier().await?;
        if let Err(error) = self.access() {
            self.admission.guard.complain(&self.from, UNKNOWN);
            return Err(error);
        }
        Ok(self)
    }

    /// What whoever asks may do at this moment.
    pub(crate) fn access(&self) -> Result<Access, RequestError> {
        match &self.who {
            Who::Anybody | Who::Own => Ok(Access { right: Right::Admin, sessions: String::new() }),
            Who::Bearer(name, digest) => self.admission.access_of(name, digest).ok_or_else(|| stranger(UNKNOWN)),
        }
    }

    /// In which line its commands wait for their turn. A token has one, however many connections its bearers open.
    pub(crate) fn line(&self) -> Arc<str> {
        match &self.who {
            Who::Anybody | Who::Own => Arc::clone(&self.from),
            Who::Bearer(..) => self.to_string().into(),
        }
    }

    /// Whether nobody is asked to show anything.
    pub(crate) fn is_anybody(&self) -> bool {
        matches!(self.who, Who::Anybody)
    }

    /// Refuses what whoever asks may not do. A change that is allowed is written down by the node that makes it.
    pub(crate) fn asks<T: Asked>(&self, asked: &T) -> Result<(), RequestError> {
        self.access()?;
        self.count()?;
        self.may(asked)
    }

    /// Refuses who asks too often.
    fn count(&self) -> Result<(), RequestError> {
        let Who::Bearer(name, _) = &self.who else { return Ok(()) };
        self.admission.rates.admit(name, Instant::now())
    }

    fn may<T: Asked>(&self, asked: &T) -> Result<(), RequestError> {
        let access = self.access()?;
        if access.right < T::RIGHT {
            let (has, takes) = (access.right.word(), T::RIGHT.word());
            let what = T::CHANGE.map_or_else(String::new, |change| format!(" to {change}"));
            let message = format!("{self} has the permission `{has}`, but{what} it needs `{takes}`\n{HINT}");
            return Err(RequestError::Forbidden { message });
        }
        let about = match asked.about() {
            About::Session(session) => {
                self.within(&access, session)?;
                Cow::Borrowed(session)
            }
            About::Shared(_) if !access.sessions.is_empty() => {
                let (prefix, change) = (&access.sessions, T::CHANGE.unwrap_or("do this"));
                let message = format!(
                    "{self} is limited to sessions whose names begin with `{prefix}`, and may not {change}: other sessions may need it\n\
                     hint: use a token that was created without --sessions"
                );
                return Err(RequestError::Forbidden { message });
            }
            About::Shared(what) => Cow::Borrowed(what),
            About::Other(what) => what,
        };
        if let Some(change) = T::CHANGE
            && self.admission.consensus.leading().is_ok()
        {
            let (who, from, what) = (self.to_string(), &*self.from, printable::excerpt(&about, MAX_LOGGED_CHARS));
            tracing::info!(target: AUDIT, who, from, what, "{change}");
        }
        Ok(())
    }

    /// Whether whoever asked may see a session at this moment.
    pub(crate) fn sees(&self, session: &str) -> Result<(), RequestError> {
        self.within(&self.access()?, session)
    }

    fn within(&self, access: &Access, session: &str) -> Result<(), RequestError> {
        if access.covers(session) {
            return Ok(());
        }
        let (prefix, session) = (&access.sessions, printable::excerpt(session, MAX_LOGGED_CHARS));
        let message =
            format!("{self} is for sessions whose names begin with `{prefix}`, and not for `{session}`\n{HINT}");
        Err(RequestError::Forbidden { message })
    }
}

impl std::fmt::Display for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.who {
            Who::Anybody => f.write_str("anybody"),
            Who::Own => f.write_str("the cluster secret"),
            Who::Bearer(name, _) => write!(f, "token `{name}`"),
        }
    }
}
