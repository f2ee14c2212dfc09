"""Which UUIDs and idempotency keys a rollback renews. See `apps/keys.py`."""

import pytest
from suites import LANGUAGES, Scripts, completes, orphans, reaches

from tools.cluster import until


class Draws(Scripts):
    def run(self, workflow, script="", crash="exception"):
        self.app = f"{self.app}.{workflow}"
        return self.start("keys", crash, script.split())

    def story(self):
        """The effects, with a letter for each UUID."""
        effects = [name.split(":") for name in self.names()]
        letters = dict(zip(dict.fromkeys(uuid for _, uuid in effects), "abcdefgh"))
        return " ".join(f"{step}:{letters[uuid]}" for step, uuid in effects)


@pytest.fixture
def draws(cluster, language, tmp_path):
    return Draws(cluster, LANGUAGES[language].format("workflows"), tmp_path)


def question(handle, after=0):
    return until(lambda: [it.number for it in handle.status().questions if it.number > after])[0]


@pytest.mark.parametrize(
    ("script", "story"),
    [
        ("draw charge draw reserve crash", "charge:a reserve:b undo-reserve:b reserve:c"),
        ("save draw charge save draw reserve crash", "charge:a reserve:b undo-reserve:b reserve:c"),
        ("draw charge reserve crash", "charge:a reserve:a"),
        ("draw rent crash", "rent:a undo-rent:a rent:b"),
    ],
)
def test_a_failure_renews_the_uuids_after_the_last_effect_that_stays(draws, script, story):
    completes(draws.run("drawing", script))
    assert draws.story() == story


@pytest.mark.parametrize(("step", "story"), [("rent", "rent:a"), ("reserve", "reserve:a undo-reserve:a reserve:a")])
def test_a_failure_keeps_a_step_whose_only_key_is_a_uuid_from_before_the_line(draws, step, story):
    completes(draws.run("drawing", f"draw save {step} crash"))
    assert draws.story() == story


def test_a_rewind_and_a_fork_list_a_step_whose_only_key_is_a_uuid_from_before_the_line(draws):
    handle = draws.run("replaying", "draw read reserve rent wait")
    first = question(handle)
    fork = handle.fork(f"{handle.id}-fork", step="reserve")
    handle.rewind(step="reserve")
    question(handle, first)
    for session, fate in ((handle, "compensated"), (fork, "repeated")):
        session.send("go", True)
        assert orphans(session) == ["rent"]
        assert session.status().orphaned_steps[0].fate == fate


def test_a_fork_renews_all_uuids_past_its_line_and_keeps_them_in_a_replay(draws):
    handle = draws.run("replaying", "draw read draw charge wait crash charge draw charge")
    question(handle)
    for session in (handle.fork(f"{handle.id}-fork", step="charge"), handle):
        session.send("go", True)
        completes(session)
    assert draws.story() == "read:a charge:b charge:c charge:c charge:d charge:b charge:e"


def test_a_fork_renews_the_uuids_that_its_original_has_yet_to_draw(draws):
    handle = draws.run("replaying", "wait draw charge")
    question(handle)
    for session in (handle.fork(f"{handle.id}-fork"), handle):
        session.send("go", True)
        completes(session)
    assert draws.story() == "charge:a charge:b"


def test_a_rewind_lists_the_compensated_step_whose_uuid_it_cannot_renew(draws):
    handle = draws.run("replaying", "draw book charge draw reserve wait")
    first = question(handle)
    handle.rewind(step="book", confirm=["charge"])
    question(handle, first)
    handle.send("go", True)
    assert orphans(handle) == ["charge", "book"]
    assert draws.story() == "book:a charge:a reserve:b undo-reserve:b undo-book:a book:a charge:a reserve:c"


def test_a_supplied_result_replaces_the_run_of_a_step(draws):
    handle = draws.run("replaying", "draw charge draw reserve wait")
    first = question(handle)
    job = {"scenario": "keys", "directory": str(draws.directory), "crash": "none", "value": None}
    handle.rewind(step="charge", result=[job, "by hand"])
    question(handle, first)
    handle.send("go", True)
    completes(handle)
    assert draws.story() == "charge:a reserve:b undo-reserve:b reserve:c"


def repair(draws, script, supplies):
    """Repairs the step `read` once the script waits."""
    handle = draws.run("replaying", f"{script} wait")
    first = question(handle)
    job = {"scenario": "keys", "directory": str(draws.directory), "crash": "none", "value": None}
    handle.repair("read", **({"result": [job, "by hand"]} if supplies else {}))
    return handle, first


def test_a_repair_keeps_the_uuids(draws):
    handle, first = repair(draws, "draw read draw charge draw reserve", True)
    question(handle, first)
    handle.send("go", True)
    completes(handle)
    assert draws.story() == "read:a charge:b reserve:c"


@pytest.mark.parametrize(
    ("script", "story"),
    [
        ("draw charge read draw reserve", "charge:a read:a reserve:b undo-reserve:b read:a reserve:c"),
        ("draw read rent", "read:a rent:a undo-rent:a read:b rent:b"),
        ("read draw rent draw reserve", "read:a rent:b reserve:c undo-reserve:c undo-rent:b read:a rent:d reserve:e"),
    ],
)
def test_a_repair_renews_the_uuids_after_a_step_that_runs_again(draws, script, story):
    handle, first = repair(draws, script, False)
    question(handle, first)
    handle.send("go", True)
    completes(handle)
    assert draws.story() == story


def test_a_repair_pauses_before_it_compensates_a_step_whose_only_key_may_be_an_older_uuid(draws):
    handle, _ = repair(draws, "draw charge read rent", False)
    assert "compensate step `rent" in reaches(handle, "paused").reason
    assert draws.story() == "charge:a read:a rent:a"
    handle.terminate()


def test_a_repair_keeps_no_step_whose_values_it_cannot_see(draws, language):
    if language == "python":
        pytest.skip("Python describes what a closure captures")
    handle, _ = repair(draws, "draw read closure", True)
    assert "its arguments cannot be compared" in reaches(handle, "paused").reason
    handle.terminate()


def test_a_step_that_pauses_its_session_continues_after_a_resume(draws):
    handle = draws.run("replaying", "insist charge")
    assert "step `insist` " in reaches(handle, "paused").reason
    assert draws.names() == ["insist:!"]
    handle.resume()
    completes(handle)
    assert draws.names() == ["insist:!", "insist:!", "charge:"]


@pytest.mark.parametrize(
    ("interruption", "runs"), [("none", 1), ("exception", 2), pytest.param("kill", 2, marks=pytest.mark.slow)]
)
def test_another_member_of_a_pool_resumes_a_step_under_its_key(draws, interruption, runs):
    completes(draws.run("pool", crash=interruption))
    assert draws.keys() == draws.keys()[:1] * runs
