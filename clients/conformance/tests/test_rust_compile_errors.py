"""Protocol mistakes in typed Rust roles are compile errors.

Each case changes one thing in a program that compiles. rustc checks it against the SDK that is already built.
"""

import json
import os
import subprocess
from pathlib import Path

import pytest
from suites import APPS, BINARY

PROTOCOL = """
global protocol Checkout(role shop, role bank) {
  charge(Order) from shop to bank;
  choice at bank { paid(String) from bank to shop; } or { declined() from bank to shop; }
  rec Survey {
    choice at shop { rate(u8) from shop to bank; continue Survey; } or { bye() from shop to bank; }
  }
}
"""

MACRO = 'rekindle_sdk::protocol!(mod checkout = "checkout.scr");'

PROGRAM = (
    MACRO
    + """
use checkout::{Bank, shop};
use rekindle_sdk::{App, Context, Result, typed::End};

type Order = u64;

async fn pay<S>(start: shop::SendChargeToBank<S>) -> Result<shop::Survey<S>> {
    let reply: shop::ReceiveDeclinedOrPaidFromBank<S> = start.send_charge(Bank, &990).await?;
    Ok(match reply.receive().await? {
        shop::DeclinedOrPaid::Paid(_receipt, survey) => survey,
        shop::DeclinedOrPaid::Declined(survey) => survey,
    })
}

async fn shop(_: Context, entry: shop::Entry<u8>) -> Result<End> {
    let survey = match entry {
        shop::Entry::Start(start) => pay(start).await?,
        shop::Entry::Survey(_, survey) => survey,
    };
    survey.checkpoint(&5).await?;
    Ok(survey.send_bye(Bank).await?)
}

pub fn app() -> App {
    checkout::app("checkout").play(shop)
}
"""
)

LAST_SEND = "Ok(survey.send_bye(Bank).await?)"

# The text to replace, its replacement, rustc's error code, and a part of its explanation.
MISTAKES = {
    "label": (
        "send_charge",
        "send_refund",
        "E0599",
        "no method named `send_refund` found for struct `SendChargeToBank",
    ),
    "received label": ("::Declined(", "::Rejected(", "E0599", "`Rejected` found for enum `DeclinedOrPaid"),
    "payload": ("&990", '"990"', "E0308", "expected `&u64`, found `&str`"),
    "peer": ("(Bank, &990)", "(checkout::Shop, &990)", "E0308", "expected `Bank`, found `Shop`"),
    "branch": ("shop::DeclinedOrPaid::Declined(survey) => survey,", "", "E0004", "Declined(_)` not covered"),
    "reuse": (LAST_SEND, f"let _ = survey.send_rate(Bank, &1).await?; {LAST_SEND}", "E0382", "moved value: `survey`"),
    "early return": (LAST_SEND, f"if true {{ return Ok(()); }} {LAST_SEND}", "E0308", "expected `End`, found `()`"),
    "unfinished": ("send_bye(Bank)", "send_rate(Bank, &1)", "E0308", "expected `End`, found `Survey<u8>`"),
    "forged end": (LAST_SEND, "Ok(End(()))", "E0423", "private fields"),
    "no end": (
        "play(shop)",
        "play(|_: Context, _: shop::Start| async { Result::<()>::Ok(()) })",
        "E0277",
        "not a typed role",
    ),
    "restore": ("shop::Entry::Survey(_, survey) => survey,", "", "E0004", "Survey(_, _)` not covered"),
    "saved type": ("checkpoint(&5)", "checkpoint(&true)", "E0308", "expected `&u8`, found `&bool`"),
    "no entry": (
        "type Order",
        "fn save(state: shop::Survey) { state.checkpoint(todo!()); } type Order",
        "E0277",
        "begins at `Entry<T>` instead of `Start`",
    ),
}


def errors(directory: Path, program: str, protocol: str = PROTOCOL, warnings: str = "allow") -> list[str]:
    """The errors of rustc, as a user sees them."""
    (directory / "lib.rs").write_text(program)
    (directory / "checkout.scr").write_text(protocol)
    build = BINARY.parent / "build"
    sdk = max(build.glob("rekindle-sdk/*/out/librekindle_sdk-*.rlib"), key=lambda path: path.stat().st_mtime)
    command = ["rustc", directory / "lib.rs", "--edition=2024", "--crate-type=lib", "--emit=metadata,dep-info"]
    command += [f"--out-dir={directory}", f"--extern=rekindle_sdk={sdk}", *(f"-Ldependency={it}" for it in build.glob("*/*/out"))]
    command += ["--error-format=json", f"--{warnings}=warnings"]
    environment = os.environ | {"CARGO_MANIFEST_DIR": str(directory)}
    # The working directory selects the repository's toolchain.
    done = subprocess.run(command, cwd=APPS, env=environment, capture_output=True, text=True, check=False)
    reports = [json.loads(line) for line in done.stderr.splitlines() if line.startswith("{")]
    found = [report["rendered"] for report in reports if report["level"] == "error" and report["spans"]]
    assert bool(found) == bool(done.returncode), done.stderr
    return found


def test_the_program_compiles_and_depends_on_its_protocol(tmp_path: Path) -> None:
    (tmp_path / "common.scr").write_text("module common;")
    assert errors(tmp_path, PROGRAM, f"import common; {PROTOCOL}", warnings="deny") == []
    dependencies = (tmp_path / "lib.d").read_text()
    assert "checkout.scr" in dependencies and "common.scr" in dependencies


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_the_only_error(tmp_path: Path, mistake: str) -> None:
    old, new, code, reason = MISTAKES[mistake]
    [error] = errors(tmp_path, PROGRAM.replace(old, new))
    assert error.startswith(f"error[{code}]") and reason in error, error


def test_a_deadlock_has_the_diagnostic_of_the_checker(tmp_path: Path) -> None:
    protocol = """global protocol P(role a, role b, role c) {
      choice at a { go() from a to b, c; ask() from b to c; } or { go() from a to b, c; ask() from c to b; }
    }"""
    [error] = errors(tmp_path, MACRO, protocol)
    assert "error[S071]" in error and "checkout.scr:" in error, error


def test_the_verdict_depends_on_the_external_roles(tmp_path: Path) -> None:
    protocol = (APPS / "rust" / "typed.scr").read_text()
    assert errors(tmp_path, MACRO.replace(")", ", global = Approval, external = [manager])"), protocol) == []
    [error] = errors(tmp_path, MACRO.replace(")", ", global = Approval)"), protocol)
    assert "the protocol is invalid" in error and "manager" in error


def test_names_survive_unrelated_edits(tmp_path: Path) -> None:
    protocol = """global protocol Checkout(role audit, role bank, role shop) {
      declined() from audit to bank;
      charge(Order) from shop to bank;
      note(Undefined) from bank to audit;
      choice at bank { declined() from bank to shop; } or { paid(String) from bank to shop; }
      rec Survey {
        choice at shop { bye() from shop to bank; }
        or { rate(u8) from shop to bank; thanks() from bank to shop; continue Survey; }
        or { complain() from shop to bank; continue Survey; }
      }
    }"""
    assert errors(tmp_path, PROGRAM.replace('.scr"', '.scr", roles = [shop]'), protocol) == []


def test_the_alias_of_an_enum_survives_a_new_branch(tmp_path: Path) -> None:
    program = MACRO + """type Order = u64;
    fn is_paid<A, B>(reply: checkout::shop::AfterCharge<A, B>) -> bool { matches!(reply, checkout::shop::AfterCharge::Paid(..)) }
    fn show<A, B>(vote: checkout::bank::AtSurvey<A, B>) -> String { format!("{vote:?}") }"""
    assert errors(tmp_path, program) == []
    protocol = PROTOCOL.replace("or { declined()", "or { held() from bank to shop; } or { declined()")
    assert errors(tmp_path, program.replace("AfterCharge<A, B>", "AfterCharge<A, B, ()>"), protocol) == []


STEP = """
use rekindle_sdk::{Context, Result, step};

#[step(idempotent, compensate = refund)]
async fn charge(pool: &String, cents: u64) -> Result<bool> { Ok(pool.is_empty() && cents > 0) }

async fn refund(_: &String, _cents: u64, _paid: bool) -> Result { Ok(()) }

pub async fn role(ctx: Context) -> Result<bool> { Ok(ctx.run(CHARGE, 5).await?) }
"""


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        ("CHARGE, 5", 'CHARGE, "5"', "expected `u64`, found `&str`"),
        ("_paid: bool", "_paid: u8", "expected `u8`, found `bool`"),
        ("idempotent", "idempotnet", "expected `name`, `compensate`"),
        ("idempotent", "readonly", "nothing to compensate"),
        ("pool: &String", "pool: &mut String", "take `&Mutex<T>`"),
    ],
)
def test_a_mistake_in_a_declared_step_is_explained(tmp_path: Path, old: str, new: str, reason: str) -> None:
    assert reason in errors(tmp_path, STEP.replace(old, new))[0]


def test_any_name_becomes_an_identifier(tmp_path: Path) -> None:
    protocol = """global protocol P(role self, role Order, role order) {
      (Order, Order) from self to Order; 1(u8) from Order to order;
      rec Start {
        choice at self { Self() from self to Order; continue Start; }
        or { a_b() from self to Order; } or { aB() from self to Order; }
      }
      rec Result { fn'() from Order to order; fn'() from Order to order; continue Result; }
    }"""
    assert errors(tmp_path, MACRO + "type Order = u64;", protocol) == []


@pytest.mark.parametrize(
    ("body", "role", "reason"),
    [
        ("par i in w { x() from a to w[i]; y() from w[i] to a; }", "a", "several lanes of a `par`"),
        ("foreach i in 1..N { x() from a to w[i]; }", "a", "depend on the size of a family"),
        ("x() from a to w[*]; y() from w[1] to a;", "w", "its members follow different protocols"),
    ],
)
def test_a_construct_without_a_typed_form_is_named(tmp_path: Path, body: str, role: str, reason: str) -> None:
    program = MACRO + "fn a(_: checkout::a::Start) {} fn w(_: checkout::w::Start) {}"
    found = errors(tmp_path, program, f"global protocol P(role a, role w[N]) {{ {body} }}")
    assert found and all(f"`{role}` has no typed form" in error and reason in error for error in found), found


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ('"checkout.scr"', "expected `mod NAME"),
        ('mod m = "other.scr"', "relative to Cargo.toml"),
        ('mod m = "checkout.scr", global = Other', "no protocol `Other`"),
        ('mod m = "checkout.scr", external = [boss]', "no role `boss`"),
        ('mod m = "checkout.scr", extern_roles = [bank]', "expected `global`, `external` or `roles`"),
        ('mod m = "checkout.scr"', "cannot find type `Order`"),
    ],
)
def test_wrong_arguments_are_explained(tmp_path: Path, arguments: str, reason: str) -> None:
    [error] = errors(tmp_path, f"rekindle_sdk::protocol!({arguments});")
    assert reason in error, error
