"""What a rewind lists, which keys it keeps, what its hints say, and the results that operators supply."""

import os
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from helpers import APPS
from helpers.journals import SWITCH

from rekindle import InvalidRequest
from rekindle.client import apps_pb2, sync
from rekindle.client.routing import Attempts
from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("repairs"), nodes=1)
    cluster.web = cluster.ports.reserve()
    cluster.node_flags = ["--web", cluster.web]
    with cluster, cluster.client() as cluster.admin:
        source = (APPS / "workflows/repairs.py").read_text()
        programs = {
            "repairs": source,
            "older": source.replace('"repairs"', f'"older", environment=dict({SWITCH}="2")'),
            "sale": (APPS / "workflows/repaired_sale.py").read_text(),
        }
        for name, text in programs.items():
            (directory := cluster.directory / name).mkdir()
            (directory / f"{name}.py").write_text(text)
            cluster.deploy(directory / f"{name}.py")
        yield cluster


class Case:
    def __init__(self, cluster, directory):
        self.cluster, self.directory, self.question = cluster, directory, 0

    def start(self, workflow, *faults):
        for fault in faults:
            (self.directory / fault).touch()
        self.handle = self.cluster.admin.start(workflow, str(self.directory))
        return self.handle

    def mend(self):
        for fault in self.directory.glob("*.*"):
            fault.unlink()

    def asks(self):
        """The subject of the next question."""
        question = until(lambda: [it for it in self.handle.status().questions if it.number > self.question])[0]
        self.question = question.number
        return question.payload

    def pause(self):
        until(lambda: self.handle.status() == "paused")
        return self.handle.status().reason

    def finish(self):
        self.handle.send("go", True, question=self.question or None)
        return self.handle.result(TIMEOUT)

    def post_rewind(self, **body):
        url = f"http://{self.cluster.web}/api/v1/sessions/{self.handle.id}/rewind"
        return httpx.post(url, json=body, trust_env=False, timeout=TIMEOUT)

    def effects(self):
        return [" ".join(line.split()[:2]).removesuffix(" -") for line in self._lines()]

    def keys(self, step):
        return len({line.split()[2] for line in self._lines() if line.startswith(step)})

    def orphans(self):
        return [it.name for it in self.handle.status().orphaned_steps]

    def timeline(self, name):
        """The outcome of each of a step's rows."""
        rows = self.cluster.json("session", "show", self.handle.id, "--steps")["timeline"]["entries"]
        marks = ("undone_ms", "still_in_effect", "replaced", "supplied")
        return [(row["result"], *(mark for mark in marks if mark in row)) for row in rows if row.get("name") == name]

    def _lines(self):
        return (self.directory / "effects").read_text().splitlines()


@pytest.fixture
def case(cluster, tmp_path):
    return Case(cluster, tmp_path)


def fates(plan):
    return {step.name: step.fate for step in plan.steps}


@pytest.mark.parametrize("app", ["repairs", "older"])
def test_a_charge_past_the_line_is_listed_and_shown_as_still_in_effect(case, cluster, app):
    handle = case.start(f"{app}.bill")
    case.asks()
    plan = cluster.cli("session", "rewind", handle.id, "--step=rate", "--confirm=charge").stdout
    assert "reads and failed steps:\n  step rate" in plan and "may happen twice:\n  step charge" in plan
    case.asks()
    assert case.finish() == 190
    assert (case.keys("charge"), case.orphans()) == (2, ["charge"])
    assert case.timeline("charge") == [("190", "undone_ms", "still_in_effect"), ("190",)]
    assert "succeeded, still in effect" in cluster.cli("session", "show", handle.id, "--steps").stdout


@pytest.mark.parametrize(
    ("app", "undone", "fate", "keys", "orphans"),
    [("repairs", [], "retried", 1, []), ("repairs", ["charge"], "undone", 2, []), ("older", [], "uncompensated", 2, ["charge"])],
)
def test_an_equal_call_of_a_step_in_doubt_keeps_its_key(case, app, undone, fate, keys, orphans):
    handle = case.start(f"{app}.bill", "charge.unsure")
    assert case.asks() == 0
    case.mend()
    assert fates(handle.rewind(step="rate", undone=undone, confirm=[] if undone else ["charge"])) == {"rate": "repeated", "charge": fate}
    assert (case.asks(), case.finish()) == (190, 190)
    assert (case.keys("charge"), case.orphans()) == (keys, orphans)


def test_another_call_gets_another_key_and_the_step_in_doubt_stays_listed(case):
    handle = case.start("repairs.bill", "charge.unsure")
    case.asks()
    case.mend()
    handle.rewind(step="rate", result={"percent": 9}, confirm=["charge"])
    assert (case.asks(), case.finish()) == (109, 109)
    assert (case.keys("charge"), case.orphans()) == (2, ["charge"])


def test_a_compensated_step_in_doubt_gets_a_new_key(case):
    handle = case.start("repairs.travel", "book.unsure")
    case.asks()
    case.mend()
    handle.rewind(step="book")
    assert case.asks() == "1A"
    assert (case.effects(), case.keys("book"), case.orphans()) == (["book", "book", "release 1A", "book"], 2, [])


def test_a_plan_warns_of_providers_that_would_ignore_the_repeat_of_a_compensated_step(case, cluster):
    handle = case.start("repairs.travel")
    case.asks()
    assert "may ignore the repeat" in cluster.cli("session", "rewind", handle.id, "--step=book", "--dry-run").stdout


def test_an_unsettled_step_stays_listed_when_another_call_in_its_place_is_compensated(case):
    handle = case.start("repairs.rent", "deposit.unsure")
    case.asks()
    handle.rewind(step="rate", result={"percent": 9})
    assert case.asks() == 9
    case.mend()
    handle.cancel()
    until(lambda: handle.status() == "cancelled")
    assert ([it for it in case.effects() if "refund" in it], case.orphans()) == (["refund 9"], ["deposit"])


def test_a_child_that_is_not_requested_again_is_listed(case):
    handle = case.start("repairs.parent")
    case.asks()
    [child] = [name for name, fate in fates(handle.rewind(step="rate", dry_run=True)).items() if fate == "kept"]
    handle.rewind(step="rate", result={"percent": 9}, confirm=[child])
    case.asks()
    case.finish()
    assert case.orphans() == [child]


def test_a_hint_names_the_effects_after_the_error_and_advises_no_rewind_to_it(case):
    case.start("repairs.locked", "charge.reset")
    reason = case.pause()
    assert "followed the error of step `charge`: `unlock`" in reason
    assert "rewind" not in reason
    assert reason.endswith("--role locked --step 0/step/charge/1 --dry-run`")


def test_the_hint_for_a_step_in_doubt_names_the_repair_and_stays_out_of_the_list(case, cluster):
    case.start("repairs.unkeyed", "pay.unsure")
    assert "give it its result with `session repair --result`" in case.pause()
    listed = cluster.cli("session", "list", "--status", "paused").stdout
    assert "no answer to pay" in listed and "hint" not in listed


def test_following_a_hint_charges_under_one_key(case):
    handle = case.start("repairs.watched", "charge.reset")
    assert case.pause().endswith("run `session repair` for step `charge`")
    case.mend()
    handle.rewind(step="charge")
    assert (handle.result(TIMEOUT), case.keys("charge"), case.orphans()) == (100, 1, [])


def test_the_hint_of_an_older_journal_warns_of_the_new_key(case):
    handle = case.start("older.watched", "charge.reset")
    assert "gets a new idempotency key" in case.pause()
    charges = case.effects().count("charge 100")
    handle.rewind(step="charge", result=100)
    assert (handle.result(TIMEOUT), case.effects().count("charge 100"), case.orphans()) == (100, charges, [])


def test_only_the_dependants_of_a_supplied_result_redo_their_work(case, cluster):
    handle = case.start("repaired-sale")
    assert case.asks() == 9
    plan = cluster.json("session", "rewind", handle.id, "--step=quote", "--result=990")["plan"]
    assert plan["unaffected"] == ["stock"]
    assert case.asks() == 990
    assert case.timeline("quote") == [("9", "undone_ms", "replaced"), ("990", "supplied")]
    assert case.timeline("invoice") == [("9", "undone_ms"), ("990",)]
    cluster.restart_node(1)
    cluster.restart_agent()
    assert (case.finish(), case.orphans()) == (990, [])
    assert sorted(case.effects()) == ["invoice 9", "invoice 990", "quote 9", "reserve 1", "void 9"]


@pytest.mark.parametrize(
    ("workflow", "options", "refusal"),
    [
        ("bill", {"step": "charge", "result": "many"}, "step `charge` cannot take the supplied result.*int"),
        ("bill", {"step": "rate", "result": {"rate": 9}, "confirm": ["charge"]}, "cannot take the supplied result.*percent"),
        ("bill", {"step": "rate", "result": {"percent": 9}}, "(?s)cannot undo: `charge`.*--confirm charge"),
        ("bill", {"step": "rate", "result": {"percent": 9}, "confirm": ["rate"]}, "--confirm charge"),
        ("bill", {"step": "rate", "undone": ["chrage"]}, "`chrage` names no call"),
        ("bill", {"result": 1}, "needs a step"),
        ("announce", {"step": "rate", "result": {"percent": 9}}, "--confirm output"),
        ("travel", {"step": "book", "result": "2B"}, "has succeeded and has a compensation"),
    ],
)
def test_a_refused_repair_changes_nothing(case, workflow, options, refusal):
    handle = case.start(f"repairs.{workflow}")
    case.asks()
    effects = case.effects()
    with pytest.raises(InvalidRequest, match=refusal):
        handle.rewind(**options)
    case.finish()
    assert (case.effects(), handle.status().rollbacks) == (effects, [])


def test_a_rewind_whose_reply_was_lost_is_not_refused_when_the_client_retries(case, cluster):
    handle = case.start("repairs.bill")
    case.asks()
    request = apps_pb2.AppRewindRequest(request_id=os.urandom(16), id=handle.id, step="rate", confirm=["charge"], result='{"percent": 9}')
    sync._call(Attempts(cluster.admin._router), "Rewind", request)
    assert (case.asks(), case.finish()) == (109, 109)
    plan = sync._call(Attempts(cluster.admin._router), "Rewind", request).plan
    assert (fates(plan), len(handle.status().rollbacks)) == ({"rate": "supplied", "charge": "uncompensated"}, 1)


def test_a_result_is_supplied_over_http(case):
    case.start("repairs.bill")
    case.asks()
    for result, refusal in ((None, "cannot take the supplied result"), ({"percent": 9}, "--confirm charge")):
        reply = case.post_rewind(step="rate", result=result, confirm=[] if result else ["charge"])
        assert reply.status_code == 400 and refusal in reply.text
    [step] = case.post_rewind(step="charge", result=2**63 + 1).json()["plan"]["steps"]
    assert (step["fate"], case.asks(), case.finish()) == ("supplied", 2**63 + 1, 2**63 + 1)
    assert (case.effects(), case.orphans()) == (["rate", "charge 190"], [])


def test_an_effect_between_the_plan_and_the_cut_fails_the_rewind(case, cluster):
    handle, gate = case.start("repairs.overtaking"), case.directory / "gate"
    case.asks()
    with ThreadPoolExecutor(1) as operator:
        command = operator.submit(cluster.run, "session", "rewind", handle.id, "--step=look", f'--result={{"gate": "{gate}"}}')
        try:
            until(gate.with_suffix(".reached").exists)
            handle.send("go", True, question=case.question)
            assert case.asks() == "after"
        finally:
            gate.touch()
    done = command.result()
    assert (done.returncode, done.stdout) == (1, "")
    assert "was not rewound" in done.stderr and "--confirm charge" in done.stderr
    assert (case.finish(), case.effects(), handle.status().rollbacks) == ("", ["charge 100"], [])


def test_a_compensation_gets_the_supplied_result_of_a_step_in_doubt(case):
    handle = case.start("repairs.travel", "book.unsure")
    assert case.asks() == "none"
    for seat in ("2B", "2C"):
        handle.rewind(step="book", result=seat)
        assert case.asks() == seat
    handle.cancel()
    until(lambda: handle.status() == "cancelled")
    assert (case.effects(), case.orphans()) == (["book", "release 2C"], [])


def test_a_forced_result_that_does_not_decode_pauses_and_can_be_corrected(case):
    handle = case.start("repairs.bill")
    case.asks()
    handle.rewind(step="charge", result="many", force=True)
    assert "cannot take the supplied result" in case.pause()
    handle.rewind(step="charge", result=5)
    assert (case.asks(), case.finish(), case.effects(), case.orphans()) == (5, 5, ["rate", "charge 190"], [])


def test_a_supplied_result_outlasts_the_failure_of_a_nondeterministic_role(case):
    handle = case.start("repairs.guess")
    assert case.asks() == 90
    (case.directory / "crash").touch()
    handle.rewind(step="rate", result={"percent": 9})
    assert (case.asks(), case.finish(), case.effects()) == (9, 9, ["rate"])


def test_a_step_whose_late_success_is_being_compensated_takes_no_result(case):
    handle = case.start("repairs.impatient")
    try:
        case.asks()
        (case.directory / "deposit-gate").touch()
        until((case.directory / "refund-reached").exists)
        with pytest.raises(InvalidRequest, match="has succeeded late and is being compensated"):
            handle.rewind(step="slow_deposit", result="receipt")
    finally:
        for gate in ("deposit-gate", "refund-gate"):
            (case.directory / gate).touch()
    case.finish()
    assert (handle.status().rollbacks, case.orphans()) == ([], [])


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_reversible_step_in_doubt_is_listed_after_a_checkpoint_until_it_is_compensated(case, is_cancelled):
    handle = case.start("repairs.commute", "book.unsure")
    case.asks()
    until(lambda: case.orphans() == ["book"])
    case.mend()
    if is_cancelled:
        handle.cancel()
        until(lambda: handle.status() == "cancelled")
    else:
        case.finish()
    assert (case.orphans(), "release 1A" in case.effects()) == ([] if is_cancelled else ["book"], is_cancelled)
