use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::driver::{Finished, Order, Session};
use crate::folder;
use crate::process::Program;
use crate::python::{has_python, package};

const ROLES: [&str; 5] = ["gateway", "matcher", "payment", "ledger", "mailer"];

fn run(results: &Path, order: Order) -> Finished {
    let program = |role: &str| {
        Program::new(folder("orders").join(role).with_extension("py"), folder("orders"))
            .env("PYTHONPATH", &package().display())
            .env("ORDERS", &60)
            .env("ORDERS_STOCK", &30)
            .env("ORDERS_RESULTS", &results.display())
    };
    let roles = ROLES.map(|role| (role, program(role))).to_vec();
    Session { roles, begins: BTreeMap::new(), order }.run()
}

/// Runs the audit script. Returns its output: `Ok` if the audit passes, `Err` otherwise.
fn audit(results: &Path) -> Result<String, String> {
    let mut audit = Command::new(folder("orders").join("audit.py"));
    let output = audit.env("ORDERS_RESULTS", results).output().expect("the audit runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(text) } else { Err(text + &String::from_utf8_lossy(&output.stderr)) }
}

#[test]
fn every_order_passes_the_audit() {
    if !has_python() {
        return;
    }
    for order in [Order::Eager, Order::LastFirst] {
        let results = tempfile::tempdir().expect("a folder");
        let finished = run(results.path(), order);
        assert!(finished.logs[0].starts_with("60 orders: "), "{:?}", finished.logs);
        assert!(finished.checkpoints["matcher"].len() > 60);
        let said = audit(results.path()).expect("nothing is wrong");
        assert!(said.contains("60 orders") && said.contains("; outcomes looked up: 0"), "{said}");
    }
}

#[test]
fn the_audit_detects_wrong_results() {
    if !has_python() {
        return;
    }
    let results = tempfile::tempdir().expect("a folder");
    run(results.path(), Order::Eager);
    let log = results.path().join("effects.jsonl");
    let right = fs::read_to_string(&log).expect("a log");
    let entries: Vec<Value> = right.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let entry = |effect: &str, answer: &str| {
        entries.iter().position(|entry| entry["effect"] == effect && entry["answer"] == answer).expect("is there")
    };
    let (paid, mailed) = (entry("charge", "paid"), entry("mail", "confirmed"));
    let with = |change: &dyn Fn(&mut Vec<Value>)| {
        let mut entries = entries.clone();
        change(&mut entries);
        fs::write(&log, entries.iter().flat_map(|entry| [entry.to_string(), "\n".to_owned()]).collect::<String>())
            .expect("written");
        audit(results.path()).expect_err("something is wrong")
    };
    for (said, wanted) in [
        (with(&|entries| entries.push(entries[paid].clone())), "charge was done 2 times"),
        (with(&|entries| entries.push(entries[mailed].clone())), "mail was done 2 times"),
        (with(&|entries| drop(entries.remove(paid))), "and charged: []"),
        (with(&|entries| entries[mailed]["answer"] = json!("refused")), "and mailed: ['refused']"),
        (with(&|entries| entries[paid]["number"] = json!(61)), "order 61 is not booked"),
        (with(&|entries| entries[paid]["incarnation"] = json!(2)), "incarnation 1 acts after 2 has begun"),
    ] {
        assert!(said.contains(wanted), "`{wanted}` is missing in\n{said}");
    }
}
