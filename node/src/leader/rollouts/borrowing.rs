//! Adds to a worker's revision the workflows of its app that only other running workers serve, so that new sessions of those can still
//! start.

use std::collections::BTreeMap;

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::Service;
use rekindle_model::shared::Shared;
use rekindle_protocol::network::Network;
use rekindle_state::tables::Apps;
use serde_json::{Map, Value};

pub(super) fn has_workflow(revision: &RevisionSpec, name: &str) -> bool {
    revision.workflows.contains_key(name) || (revision.workflows.is_empty() && name.is_empty())
}

pub(super) fn has_workflows_of(revision: &RevisionSpec, other: &RevisionSpec) -> bool {
    other.protocols().all(|spec| has_workflow(revision, &spec.workflow))
}

/// The revision without what it has borrowed.
pub(crate) fn base_of<'a>(apps: &'a Apps, revision: &'a RevisionSpec) -> &'a RevisionSpec {
    let service = Service::of(revision);
    let known = apps.revisions_of(&revision.app).map(|(_, known)| &*known.spec);
    let bases =
        known.filter(|known| revision.borrows_workflows() && !known.borrows_workflows() && service.leads(known));
    bases.last().unwrap_or(revision)
}

/// `None` if `base` lacks nothing. A workflow comes from the last lender that has it, with its version, schedules and schemas.
pub(super) fn complete(base: &RevisionSpec, lenders: &[&RevisionSpec]) -> Option<RevisionSpec> {
    let offered = lenders.iter().flat_map(|lender| lender.protocols().map(move |it| (&it.workflow, (*lender, it))));
    let missing: BTreeMap<_, _> = offered.filter(|(name, _)| !has_workflow(base, name)).collect();
    missing.first_key_value()?;
    let mut merged = base.clone();
    if base.workflows.is_empty() {
        (merged.roles, merged.network) = (Vec::new(), Shared::new(Network::without_messages("", &[])));
        merged.add_workflow(String::new(), as_workflow(base));
    }
    // Without this, a schedule of the only workflow would start a borrowed protocol.
    merged.scheduled = base.schedules.iter().map(|it| (it.name.clone(), base.workflow_of(it).to_owned())).collect();
    let mut schemas = parse(&base.schemas);
    for (name, (lender, spec)) in missing {
        merged.add_workflow(name.clone(), as_workflow(spec));
        merged.attached.get_or_insert_default().borrowed.insert(name.clone());
        merged.confines_children |= lender.confines_children;
        if lender.apps.len() > merged.apps.len() {
            merged.apps.clone_from(&lender.apps);
        }
        for mut schedule in lender.schedules.iter().filter(|it| lender.workflow_of(it) == name).cloned() {
            if merged.scheduled.contains_key(&schedule.name) {
                schedule.name = format!("{name}-{}", schedule.name);
            }
            merged.scheduled.insert(schedule.name.clone(), name.clone());
            merged.schedules.push(schedule);
        }
        for (section, mut entries) in parse(&lender.schemas) {
            entries.extend(schemas.remove(&section).unwrap_or_default());
            schemas.insert(section, entries);
        }
    }
    if !schemas.is_empty() {
        merged.schemas = serde_json::to_string(&schemas).unwrap_or_default();
    }
    Some(merged)
}

fn as_workflow(spec: &RevisionSpec) -> RevisionSpec {
    RevisionSpec { pools: Vec::new(), schedules: Vec::new(), schemas: String::new(), ..spec.clone() }
}

fn parse(schemas: &str) -> BTreeMap<String, Map<String, Value>> {
    serde_json::from_str(schemas).unwrap_or_default()
}
