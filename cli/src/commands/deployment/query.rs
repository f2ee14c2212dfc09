//! `rekindle session query`: prints the value that a role last published.

use std::process::ExitCode;

use anyhow::{Result, bail};
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::args::Global;
use crate::commands::{block_on, client};

#[derive(Serialize)]
struct QueryResult<'a> {
    role: &'a str,
    incarnation: u64,
    ms_ago: u64,
    data: &'a RawValue,
}

pub(crate) fn query(session: &str, role: &str, global: &Global, output: &Output) -> Result<ExitCode> {
    block_on(async {
        let request = v1::QueryRoleRequest { session: session.to_owned(), role: role.to_owned() };
        let Some(v1::Published { incarnation, ms_ago, data }) = client(global)?.query_role(request).await? else {
            bail!(
                "{} has published nothing\n\
                 hint: a worker publishes a value with a `publish` line (docs/reference/worker-api.md)",
                shown(role)
            );
        };
        let result = QueryResult { role, incarnation, ms_ago, data: serde_json::from_str(&data)? };
        output.value(&result, |_| data.clone())?;
        Ok(ExitCode::SUCCESS)
    })
}
