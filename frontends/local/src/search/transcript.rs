//! Collects what clients would see of one test run, such as its outputs and its result.

use std::collections::BTreeMap;

use rekindle_model::values::payload::Payload;

use super::faults::Fault;
use super::link::Link;
use super::messages::{Directive, Report, ValueKind};
use super::parts::Script;
use super::plan::Plan;
use crate::simulated::Notice;

#[derive(Default)]
pub(super) struct Transcript {
    pub(super) is_finished: bool,
    pub(super) result: Payload,
    pub(super) error: Option<Fault>,
    /// By role.
    pub(super) outputs: BTreeMap<String, Vec<Payload>>,
    pub(super) orphaned_steps: Vec<String>,
    status: &'static str,
    reason: String,
    /// The values that are not compared, each with its role if it has one.
    others: Vec<(ValueKind, String, Payload)>,
    messages: Vec<[String; 3]>,
    labels: BTreeMap<String, String>,
}

impl Transcript {
    pub(super) fn note(&mut self, notice: &Notice<'_>, value: &Payload, plan: &Plan) {
        let own = plan.options.session.as_str();
        match *notice {
            Notice::Sent { session, from, to, label } if session == own => {
                self.messages.push([from, to, label].map(str::to_owned));
            }
            Notice::Output { session, role } => {
                self.outputs.entry(plan.name_of(session, role)).or_default().push(value.clone());
            }
            Notice::Retracted { session, role, outputs: count } => {
                if let Some(outputs) = self.outputs.get_mut(&plan.name_of(session, role)) {
                    outputs.truncate(outputs.len().saturating_sub(count));
                }
            }
            Notice::Stream { session, role } => {
                self.others.push((ValueKind::Stream, plan.name_of(session, role), value.clone()));
            }
            Notice::Published { session } if session == own => {
                self.others.push((ValueKind::Published, String::new(), value.clone()));
            }
            Notice::Replied { session } if session == own => {
                self.others.push((ValueKind::Reply, String::new(), value.clone()));
            }
            Notice::Finished { status, ref orphaned, labels, reason } => {
                self.is_finished = true;
                self.result = value.clone();
                (self.status, self.reason) = (status.name(), reason.text.to_owned());
                self.error = Fault::ending(status, reason);
                self.orphaned_steps = orphaned.iter().map(|name| (*name).to_owned()).collect();
                self.labels.clone_from(labels);
            }
            _ => {}
        }
    }

    /// Lets the test check a finished run, before the next one has any effect.
    pub(super) fn submit(&self, link: &mut Link, point: Option<&str>, choices: &Script, result_role: &str) {
        let Transcript { status, reason, orphaned_steps, result, .. } = self;
        let content_type = &result.content_type;
        let outcome = Directive::Outcome { point, status, reason, orphaned_steps, choices, result_role, content_type };
        link.direct_with(&outcome, result.data.clone());
    }

    /// Sends the values to the test, and adds the rest to the report.
    pub(super) fn publish(&self, link: &mut Link, report: &mut Report) {
        let mut send = |kind, role: &str, value: &Payload| {
            link.direct_with(&Directive::Value { kind, role, content_type: &value.content_type }, value.data.clone());
        };
        send(ValueKind::Result, "", &self.result);
        for (role, outputs) in &self.outputs {
            for output in outputs {
                send(ValueKind::Output, role, output);
            }
        }
        for (kind, role, value) in &self.others {
            send(*kind, role, value);
        }
        report.messages.clone_from(&self.messages);
        report.labels.clone_from(&self.labels);
        report.orphaned_steps.clone_from(&self.orphaned_steps);
    }
}
