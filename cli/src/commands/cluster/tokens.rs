//! Implements `rekindle cluster token create`, `list` and `revoke`, which manage the access tokens of clients and workers.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_model::cluster::access;
use rekindle_net::secret::Token;
use rekindle_proto::convert::closed::{EnumError, WireEnum};
use rekindle_proto::convert::token::worker_scope;
use rekindle_proto::v1;
use rekindle_rpc::ClientError;
use serde::Serialize;

use crate::args::{Global, Permission, TokenCommand};
use crate::commands::{block_on, client};

pub(super) fn run(command: &TokenCommand, global: &Global, output: &Output) -> Result<()> {
    match command {
        TokenCommand::Create { name, file, right, sessions, apps, serve, worker, roles, no_values, expires_in } => {
            let expiry = expires_in.map(|after| UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(after));
            let worker = serve.as_ref().or(worker.as_ref());
            let access = access::Access {
                permission: if worker.is_some() { access::Permission::Operate } else { (*right).into() },
                sessions: sessions.clone(),
                apps: worker.unwrap_or(apps).clone(),
                worker: worker.map(|_| roles.iter().cloned().collect()),
                only_serves: serve.is_some(),
                hides_values: *no_values,
                expires_at_ms: expiry.map(|at| u64::try_from(at.as_millis()).unwrap_or(u64::MAX)),
            };
            create(name, file, &access, global, output)
        }
        TokenCommand::List => list(global, output),
        TokenCommand::Revoke { name } => revoke(name, global, output),
    }
}

impl From<Permission> for access::Permission {
    fn from(right: Permission) -> Self {
        match right {
            Permission::Read => access::Permission::Read,
            Permission::Operate => access::Permission::Operate,
            Permission::Admin => access::Permission::Admin,
        }
    }
}

#[derive(Serialize)]
struct Created<'a> {
    token: &'a str,
    token_file: &'a Path,
    right: &'static str,
    sessions: &'a str,
    apps: &'a str,
    only_serves: bool,
}

fn create(name: &str, file: &Path, access: &access::Access, global: &Global, output: &Output) -> Result<()> {
    let (right, sessions, apps) = (access.permission, access.sessions.as_str(), access.apps.as_str());
    let worker = worker_scope(access);
    let (hides_values, expires_at_ms) = (access.hides_values, access.expires_at_ms.unwrap_or(0));
    let connection = client(global)?;
    let token = Token::generate(name.to_owned());
    // Write the file first: a registered token that was never saved would be useless.
    token.write(file)?;
    let request = v1::CreateTokenRequest {
        name: name.to_owned(),
        digest: token.digest().to_vec(),
        right: right.to_wire(),
        sessions: sessions.to_owned(),
        apps: apps.to_owned(),
        worker,
        hides_values,
        expires_at_ms,
        ..Default::default()
    };
    let made = block_on(async { Ok(connection.create_token(request).await) })?;
    if let Err(error) = made {
        // Keep the file if the cluster may have registered the token.
        if !matches!(error, ClientError::OutcomeUnknown { .. }) {
            fs::remove_file(file)?;
        }
        return Err(error.into());
    }
    let made =
        Created { token: name, token_file: file, right: right.word(), sessions, apps, only_serves: access.only_serves };
    output.value(&made, |made| {
        format!("{} holds token `{}`: pass it with --token-file", made.token_file.display(), made.token)
    })
}

#[derive(Serialize)]
struct Row {
    token: String,
    right: &'static str,
    sessions: String,
    apps: String,
    created_at_ms: u64,
    /// The roles of a worker token; empty for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker_roles: Option<Vec<String>>,
    only_serves: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    hides_values: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

impl TryFrom<v1::Token> for Row {
    type Error = EnumError;

    fn try_from(token: v1::Token) -> Result<Self, EnumError> {
        let v1::Token { name, right, sessions, apps, created_at_ms, worker, hides_values, expires_at_ms } = token;
        let only_serves = worker.as_ref().is_some_and(|scope| scope.only_serves);
        let worker_roles = worker.map(|scope| scope.roles);
        Ok(Row {
            token: name,
            right: access::Permission::from_wire(right)?.word(),
            sessions,
            apps,
            created_at_ms,
            worker_roles,
            only_serves,
            hides_values,
            expires_at_ms: Some(expires_at_ms).filter(|ms| *ms > 0),
        })
    }
}

#[derive(Serialize)]
struct Tokens {
    tokens: Vec<Row>,
}

fn list(global: &Global, output: &Output) -> Result<()> {
    let tokens = block_on(async { Ok(client(global)?.list_tokens().await?) })?;
    let tokens = Tokens { tokens: tokens.into_iter().map(Row::try_from).collect::<Result<_, _>>()? };
    output.value(&tokens, |tokens| {
        let rows = tokens.tokens.iter().map(|token| {
            let scope = |prefix: &str| if prefix.is_empty() { "all".to_owned() } else { format!("{prefix}…") };
            let kind = if token.only_serves { "serve" } else { "worker" };
            let (right, apps) = match &token.worker_roles {
                None => (token.right, scope(&token.apps)),
                Some(roles) if roles.is_empty() => (kind, token.apps.clone()),
                Some(roles) => (kind, format!("{} ({})", token.apps, roles.join(", "))),
            };
            let right = format!("{right}{}", if token.hides_values { ", no values" } else { "" });
            let age = age(token.created_at_ms) + &token.expires_at_ms.map_or_default(expiry);
            vec![token.token.clone(), right, scope(&token.sessions), apps, age]
        });
        tabulate(&["TOKEN", "RIGHT", "SESSIONS", "APPS", "AGE"], rows)
    })
}

fn age(created_at_ms: u64) -> String {
    rounded((UNIX_EPOCH + Duration::from_millis(created_at_ms)).elapsed().unwrap_or_default())
}

fn expiry(at_ms: u64) -> String {
    let left = Duration::from_millis(at_ms).checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default());
    left.map_or_else(|| ", expired".to_owned(), |left| format!(", expires in {}", rounded(left)))
}

fn rounded(time: Duration) -> String {
    match time.as_secs() / 60 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ 120..2_880 => format!("{} hours", minutes / 60),
        minutes => format!("{} days", minutes / 1_440),
    }
}

#[derive(Serialize)]
struct Revoked<'a> {
    token: &'a str,
    revoked: bool,
}

fn revoke(name: &str, global: &Global, output: &Output) -> Result<()> {
    let request = v1::RevokeTokenRequest { name: name.to_owned(), ..Default::default() };
    block_on(async { Ok(client(global)?.revoke_token(request).await?) })?;
    output.value(&Revoked { token: name, revoked: true }, |_| format!("token `{name}` is revoked"))
}
