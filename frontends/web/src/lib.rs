//! Runs the web server, which serves the web UI that is embedded in this binary, the endpoints for its data, and the HTTP API.
//!
//! Each request is translated into a cluster call with the requester's own token, so the nodes enforce permissions as they do for any other
//! client.
//!
//! Invariants
//! * every call to the cluster uses [`UserClient`], which rejects requests from other sites' pages, except the reads that `origins`
//!   permits;
//! * untrusted text never becomes markup: the content security policy allows only the UI's own scripts, and forbids them to write HTML
//!   strings into the page.

mod api;
pub mod connection_limit;
mod guard;
mod origins;
mod responses;
mod routes;
mod search;
mod session;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, FromRequestParts};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use rekindle_net::owner::{self, OWNER_ONLY};
use rekindle_net::secret::{ClusterSecret, Credential};
use rekindle_os::extensions::knows_connection_owners;
use rekindle_rpc::Client;

pub use self::origins::parse_origin;
use self::responses::WebError;
use crate::connection_limit::{LimitedListener, Peer};

/// The timeout of cluster calls. It is short, so that a user soon sees that the cluster is unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request body.
const MAX_BODY_BYTES: usize = 4 << 10;
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

/// Embeds the web UI's static files, each with its URL path, content type and content.
macro_rules! files {
    ($($path:literal $kind:ident $file:literal;)*) => {
        const FILES: &[(&str, &str, &str)] =
            &[$(($path, $kind, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/page/", $file)))),*];
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

files! {
    "/" HTML "index.html";
    "/style.css" CSS "style.css";
    "/flame.svg" SVG "flame.svg";
    "/main.js" SCRIPT "main.js";
    "/calls.js" SCRIPT "calls.js";
    "/elements.js" SCRIPT "elements.js";
    "/words.js" SCRIPT "words.js";
    "/cluster.js" SCRIPT "cluster.js";
    "/apps/api.js" SCRIPT "apps/api.js";
    "/apps/app.js" SCRIPT "apps/app.js";
    "/apps/chart.js" SCRIPT "apps/chart.js";
    "/apps/families.js" SCRIPT "apps/families.js";
    "/apps/feeds.js" SCRIPT "apps/feeds.js";
    "/apps/graph.js" SCRIPT "apps/graph.js";
    "/apps/overview.js" SCRIPT "apps/overview.js";
    "/apps/schedules.js" SCRIPT "apps/schedules.js";
    "/apps/parts.js" SCRIPT "apps/parts.js";
    "/apps/rollbacks.js" SCRIPT "apps/rollbacks.js";
    "/apps/search.js" SCRIPT "apps/search.js";
    "/apps/services.js" SCRIPT "apps/services.js";
    "/apps/versions.js" SCRIPT "apps/versions.js";
    "/apps/session.js" SCRIPT "apps/session.js";
    "/apps/signal.js" SCRIPT "apps/signal.js";
    "/apps/timeline.js" SCRIPT "apps/timeline.js";
    "/apps/tree.js" SCRIPT "apps/tree.js";
    "/apps/bulk.js" SCRIPT "apps/bulk.js";
    "/apps/forms.js" SCRIPT "apps/forms.js";
    "/apps/models.js" SCRIPT "apps/models.js";
    "/apps/notice.js" SCRIPT "apps/notice.js";
    "/apps/orphans.js" SCRIPT "apps/orphans.js";
    "/apps/start.js" SCRIPT "apps/start.js";
    "/apps/status.js" SCRIPT "apps/status.js";
    "/apps/style.css" CSS "apps/style.css";
}

/// Which users may access the web UI.
#[derive(Clone, Debug)]
pub enum Access {
    /// Only the local user who runs this process, with the permissions of the site's own client.
    OwnUser,
    /// Only the local user who runs this process, for a cluster without a secret.
    Private,
    /// Any user with a token that the cluster accepts; a cluster without a secret accepts everyone.
    Cluster {
        /// Whether the cluster has a secret.
        guarded: bool,
    },
}

impl Access {
    /// The default for a cluster's web UI at `address`.
    pub fn of(address: SocketAddr, has_secret: bool) -> Self {
        if !has_secret && owner::is_enforceable(address) {
            Access::Private
        } else {
            Access::Cluster { guarded: has_secret }
        }
    }
}

/// The web server's state: the cluster that it shows, and its access policy.
pub struct Site {
    client: Client,
    /// The client that forwards callbacks, whose URLs are their only credentials.
    callbacks: Client,
    access: Access,
    /// With [`Access::OwnUser`], a request that has this key counts as that user's.
    key: Option<ClusterSecret>,
    /// The address on which the server listens.
    address: SocketAddr,
    origins: Arc<Vec<String>>,
}

impl Site {
    /// Creates the state for a server on `listener`.
    pub fn new(listener: &TcpListener, client: Client, access: Access) -> Result<Self> {
        let client = client.with_timeout(REQUEST_TIMEOUT);
        Ok(Site {
            callbacks: client.clone(),
            client,
            access,
            key: None,
            address: listener.local_addr()?,
            origins: Arc::default(),
        })
    }

    /// Passes on callbacks with this client's credentials. All other requests still need their own.
    #[must_use]
    pub fn with_callbacks(self, client: Client) -> Self {
        Site { callbacks: client.with_timeout(REQUEST_TIMEOUT), ..self }
    }

    /// Lets the pages of these origins read streams and outputs.
    #[must_use]
    pub fn with_origins(self, origins: &[String]) -> Self {
        Site { origins: Arc::new(origins.to_vec()), ..self }
    }

    /// Also admits the requests that have this key as their bearer token.
    #[must_use]
    pub fn with_key(self, key: ClusterSecret) -> Self {
        Site { key: Some(key), ..self }
    }

    /// The URL for this process's user. It reaches logs, so it has the key only where the system cannot identify that user.
    pub fn url(&self) -> String {
        match self.key.as_ref().filter(|_| !knows_connection_owners()) {
            Some(key) => format!("http://{}/#token={}", self.address, String::from_utf8_lossy(key.digits())),
            None => format!("http://{}", self.address),
        }
    }

    /// Whether requests need a token.
    fn is_guarded(&self) -> bool {
        matches!(self.access, Access::Cluster { guarded: true })
    }
}

/// Binds the address up front, so that a port that is in use fails the start.
pub fn listen(address: SocketAddr) -> Result<TcpListener> {
    let listener = rekindle_net::server::bind(address, " for --web")?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Serves the web UI and the HTTP API in a background task, for the lifetime of the process.
pub fn serve(listener: TcpListener, site: Site) -> Result<()> {
    let door = LimitedListener::new(listener)?;
    let page = FILES.iter().fold(Router::new(), |routes, (path, kind, text)| {
        routes.route(path, get(move || async move { ([(header::CONTENT_TYPE, *kind)], *text) }))
    });
    let routes = page
        .nest("/api", routes::routes())
        .nest("/api/v1", api::routes())
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(Arc::clone(&site.origins), origins::share))
        .layer(map_response(harden))
        .with_state(Arc::new(site));
    tokio::spawn(async move {
        let routes = routes.into_make_service_with_connect_info::<Peer>();
        if let Err(error) = axum::serve(door, routes).await {
            tracing::warn!(%error, "the web server has stopped");
        }
    });
    Ok(())
}

/// Adds the browser security headers that a response does not set itself.
async fn harden(mut answer: Response) -> Response {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    for (name, value) in headers {
        answer.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    answer
}

/// A cluster client with the permissions of the requesting user.
struct UserClient(Client);

impl FromRequestParts<Arc<Site>> for UserClient {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<Site>) -> Result<Self, Response> {
        guard::check(&parts.headers, site.is_guarded()).map_err(|why| WebError::refused(why).into_response())?;
        let peer = parts.extensions.get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| peer);
        let is_owner = || peer.is_some_and(|peer| peer.is_owner(site.address));
        if matches!(site.access, Access::Private) && !is_owner() {
            return Err(WebError::refused(OWNER_ONLY).into_response());
        }
        if matches!(site.access, Access::OwnUser) {
            let has_key = site.key.as_ref().is_some_and(|key| guard::has_key(&parts.headers, key));
            return if has_key || is_owner() {
                Ok(UserClient(site.client.clone()))
            } else {
                let why = "this web UI is only for the user who started it\nhint: open the whole URL that it printed";
                Err(WebError::refused(why).into_response())
            };
        }
        let shown = match parts.headers.get(header::AUTHORIZATION) {
            None => Credential::default(),
            Some(shown) => {
                Credential::presented(shown.as_bytes()).ok_or_else(|| WebError::no_token().into_response())?
            }
        };
        let shown = match peer {
            Some(peer) => shown.on_behalf_of(peer.address),
            None => shown,
        };
        Ok(UserClient(site.client.clone().with_credential(shown)))
    }
}
