//! Tests of changing a protocol: patches, the fit of a session, and the edits that the checker writes.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test that cannot go on fails, and says what it covered"
)]

mod advice;
mod edits;
mod fit;
mod hidden;
mod interpreter;
mod patches;
mod payments;
mod reference;
mod services;
mod sessions;

use std::collections::BTreeMap;

use rekindle_protocol::Program;
use rekindle_protocol::network::Network;

const REVIEW: &str = "global protocol Review(role lead, role reviewer[N], role approver, role billing) {
  charge(Doc) from lead to billing;
  paid(Receipt) from billing to lead;
  rec Round {
    choice at lead {
      draft(Draft) from lead to reviewer[*];
      verdict(Verdict) from reviewer[*] to lead;
      continue Round;
    } or {
      stop() from lead to reviewer[*];
      ask(Draft) from lead to approver;
      choice at approver {
        approve() from approver to lead;
        keep() from lead to billing;
      } or {
        reject() from approver to lead;
        refund() from lead to billing;
      }
    }
  }
}";

const VETTING: &str = "vet(Draft) from lead to legal;\n      cleared(Verdict) from legal to lead;";

/// [`REVIEW`] with the role `legal`, and these statements before the approval.
fn with_legal(statements: &str) -> String {
    let text = REVIEW.replace("role billing", "role billing, role legal");
    text.replace("ask(Draft)", &format!("{statements}\n      ask(Draft)"))
}

fn program(text: &str) -> Program {
    crate::frontend::load(text).unwrap_or_else(|report| panic!("{report}"))
}

/// Two members in each family.
fn sizes(program: &Program) -> BTreeMap<String, u16> {
    program.families(None).into_iter().map(|family| (family.name, 2)).collect()
}

fn network(text: &str, off: &[&str]) -> Network {
    let program = program(text).with_patches_off(off.iter().map(|name| (*name).to_owned()).collect());
    program.compile_network(None, &sizes(&program)).unwrap_or_else(|report| panic!("{report}"))
}
