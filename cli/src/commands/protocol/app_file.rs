//! Loads the workflows of an app file for `protocol table` and `protocol analyze`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use rekindle_console::apps::app_file::AppFile;
use rekindle_console::apps::lint::Lint;
use rekindle_console::{exit, protocols};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::shared::Shared;
use rekindle_node::apps::local_revision;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::{DeclaredFamily, DeclaredSize, Program};

use crate::args::RecoveryOptions;
use crate::commands::block_on;

/// A workflow, or the app's own protocol, at the requested sizes.
pub(super) struct Workflow {
    pub(super) spec: RevisionSpec,
    /// `None` if it has one role and no protocol.
    pub(super) program: Option<Program>,
}

/// The workflows that the options select. There is at least one.
pub(super) fn read(file: &Path, options: &RecoveryOptions) -> Result<Vec<Workflow>> {
    if !options.include.is_empty() {
        return Err(exit::usage("--include applies only to a Scribble module"));
    }
    let app = block_on(AppFile::read_local(file, &[], Lint::Off))?;
    let request = app.in_place()?;
    let revision =
        local_revision(&request.manifest, |path| request.sources.get(path).cloned()).map_err(|error| anyhow!(error))?;
    let mut specs: Vec<&RevisionSpec> = revision.workflows.values().map(|workflow| &*workflow.0).collect();
    if specs.is_empty() {
        specs.push(&revision);
    }
    if let Some(name) = &options.protocol {
        let known = names(specs.iter().copied());
        specs.retain(|spec| spec.workflow == *name || spec.network.name == *name);
        if specs.is_empty() {
            bail!("app `{}` has no workflow or protocol `{name}`\nhint: it has {known}", revision.app);
        }
    }

    let asked = options.sizes.by_family();
    let mut unused = asked.clone();
    let mut workflows = Vec::new();
    for mut spec in specs.into_iter().cloned() {
        let program = app.program(&spec.workflow)?.map(|program| with_sizes(program, &spec.network, &asked));
        if let Some(program) = program.as_ref().filter(|_| !asked.is_empty()) {
            unused.retain(|name, _| !program.sizes().contains_key(name));
            let network = program.compile_network(Some(&spec.network.name), program.sizes());
            spec.network = Shared::new(network.map_err(protocols::invalid)?);
        }
        workflows.push(Workflow { spec, program });
    }
    if let Some(name) = unused.keys().next() {
        bail!("--size: app `{}` has no family `{name}`", revision.app);
    }
    Ok(workflows)
}

/// The names by which `--protocol` selects these workflows.
pub(super) fn names<'a>(specs: impl Iterator<Item = &'a RevisionSpec>) -> String {
    let names = specs.map(|spec| if spec.workflow.is_empty() { &spec.network.name } else { &spec.workflow });
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

/// Sets the sizes in `asked` that concern this protocol. The other families keep their sizes in `network`.
fn with_sizes(program: Program, network: &Network, asked: &BTreeMap<String, u16>) -> Program {
    let families = program.families(Some(&network.name));
    let mut sizes = network.sizes();
    let mut given = BTreeMap::new();
    for (name, size) in asked {
        let is_named = |it: &&DeclaredFamily| it.name == *name || it.size == DeclaredSize::Parameter(name.clone());
        let Some(family) = families.iter().find(is_named) else { continue };
        for tied in families.iter().filter(|other| other.size == family.size) {
            sizes.remove(&tied.name);
        }
        given.insert(name.clone(), *size);
    }
    sizes.extend(given);
    program.with_sizes(sizes)
}
