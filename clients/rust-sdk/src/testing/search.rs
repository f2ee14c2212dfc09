//! Lets the `rekindle` binary try a crash at each point of a session, and hosts the roles of each of those runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::children;
use super::messages::{Directive, Findings, Incoming, Request};
use super::mocks::Mocks;
use super::report::{Outcome, Received, Values};
use super::stand_in::{StandIn, lost};
use super::workers::Workers;
use crate::app::{App, Revision};
use crate::error::{Error, ErrorKind};
use crate::host::Program;
use crate::logging;
use crate::payload::{Encode, Payload};

pub(super) type Check = Box<dyn Fn(&Outcome) + Send + Sync>;

/// `requests` end with the one that starts the search.
pub(super) async fn run(
    apps: Vec<App>,
    requests: Vec<(Request, Payload)>,
    mocks: Arc<Mocks>,
    check: Option<Check>,
) -> Result<(Findings, Values), Error> {
    let mut stand_in = StandIn::start("search")?;
    let mut programs = BTreeMap::new();
    for app in apps.into_iter().chain((!mocks.by_name.is_empty()).then(children::stand_in)) {
        let (name, program) = deploy(&mut stand_in, app, Arc::clone(&mocks)).await?;
        programs.insert(name, Arc::new(program));
    }
    for (request, payload) in requests {
        stand_in.send(0, request, payload).await?;
    }

    let mut values = Values::default();
    let mut first_warnings = None;
    let mut has_outcome = false;
    let mut received = Received::new();
    let findings: Findings = loop {
        let frame = stand_in.read().await?;
        match frame.kind {
            Incoming::Directive(Directive::Begin) => {
                let warnings = Workers::new(&programs).run(&mut stand_in, &mocks).await?;
                first_warnings.get_or_insert(warnings);
            }
            Incoming::Directive(Directive::Value { kind, role }) => values.add(&kind, role, frame.payload),
            Incoming::Directive(Directive::Received { role, sender, label }) => {
                received.entry(role).or_default().push((sender, label, frame.payload));
            }
            Incoming::Directive(Directive::Outcome(ending)) => {
                let outcome = Outcome::new(ending, frame.payload, std::mem::take(&mut received));
                if !std::mem::replace(&mut has_outcome, true) {
                    values.received.clone_from(&outcome.received);
                }
                mocks.resume_panic();
                if let Some(check) = &check {
                    check(&outcome);
                }
                if outcome.point.is_some() {
                    values.cancellations.push(outcome);
                }
            }
            Incoming::Directive(Directive::Report) => break frame.payload.decode()?,
            _ => {}
        }
    };

    mocks.resume_panic();
    mocks.check_children()?;
    values.warnings = mocks.warnings();
    values.warnings.iter().for_each(logging::warn);
    values.warnings.extend(first_warnings.unwrap_or_default());
    match (&findings.error, mocks.refusal()) {
        (Some(fault), refusal) => {
            Err(Error::coded(refusal.as_ref().map_or(&fault.code, Error::code), &fault.message, None))
        }
        (None, Some(refusal)) => Err(refusal),
        // An older binary ignores the options that need outcomes.
        (None, None) if check.is_some() && !has_outcome => Err(lost()),
        (None, None) => Ok((findings, values)),
    }
}

/// Returns the app's name and its code.
async fn deploy(stand_in: &mut StandIn, app: App, mocks: Arc<Mocks>) -> Result<(String, Program), Error> {
    let Revision { manifest, sources } = app.revision(&[])?;
    let mut manifest: Value = manifest.parse().map_err(|error| Error::new(ErrorKind::InvalidApp, error))?;
    // The cluster checks the app as a hosted one, which needs a command. It starts no process.
    manifest["command"] = json!(["test"]);
    stand_in.send(0, Request::Deploy { sources }, manifest.encode()?).await?;
    let program = app.with_mocks(Box::new(move |plan| mocks.apply(plan))).into_program();
    Ok((manifest["name"].as_str().unwrap_or_default().to_owned(), program))
}
