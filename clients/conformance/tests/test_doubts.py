"""Every SDK gets the same verdict on a step that has acted without succeeding. See `apps/doubts.py`."""

import pytest
from suites import EDITION, LANGUAGES, Scripts, completes, orphans, reaches

from tools.cluster import until

# Each script has the calls that the outside world sees, and the steps that the session lists. `?2` marks two unclear ones.
ENDS = {
    "post:hang": ("post", "post"),
    "post:hang save debit": ("post debit", "post"),
    "hold:hang": ("hold", "hold"),
    "debit:object": ("debit", "debit"),
    "lock:raise fail": ("lock", "lock?1"),
    "insist:raise": ("insist insist", ""),
    "insist:hang": ("insist insist", ""),
    "insist:hang,refuse fail": ("insist insist", ""),
    "insist:hang,raise": ("insist insist", "insist"),
    "lock hold:hang fail": ("lock hold hold undo-hold undo-lock", ""),
    "hold:hang save debit fail": ("hold debit hold undo-hold", ""),
    "hold:hang,refuse fail": ("hold hold", ""),
    "order:hang fail": ("order find undo-order", ""),
    "order:hang,lost fail": ("order find", ""),
    "lock:object,object,raise,object fail": ("lock lock lock lock", "lock"),
    "hold:late": ("hold undo-hold", ""),
    "order:late fail": ("order undo-order", ""),
    "lock:reset": ("lock", "lock"),
    "lock:reset fail": ("lock lock undo-lock", ""),
    "insist:reset,raise fail": ("insist insist insist undo-insist", ""),
    "lock:reset lock:reset": ("lock lock", ""),
    "lock:reset lock:reset fail": ("lock lock undo-lock", ""),
    "lock:reset,raise lock:reset,raise fail": ("lock lock lock undo-lock", ""),
    "post:hang post:hang": ("post post", ""),
    "plain:reset plain:reset": ("plain plain", ""),
    "order:reset order:reset fail": ("order find undo-order", ""),
    "ask:slow ask:slow": ("ask arrive find", ""),
    "debit:reset,reset save debit:reset,reset save debit:reset,reset": ("debit debit debit", ""),
}
ROLLBACKS = {
    "hold:hang crash | debit": ("hold hold undo-hold debit", ""),
    "order:hang crash | debit": ("order find undo-order debit", ""),
    "post:hang crash | debit": ("post debit", "post"),
    "lock post:hang crash | lock post:hang": ("lock post post", ""),
    "lock debit:raise crash | debit:raise": ("lock debit undo-lock debit", ""),
    "hold:hang debit crash | hold:hang debit": ("hold debit", "hold"),
    "hold:hang debit crash | lock": ("hold debit hold undo-hold lock", "debit"),
    "debit lock hold:hang fail": ("debit lock hold hold undo-hold undo-lock", ""),
    "debit hold:hang fail": ("debit hold hold undo-hold", ""),
    "debit hold:late": ("debit hold undo-hold", ""),
    "debit:reset debit:reset crash | debit:reset debit:reset": ("debit debit", ""),
}
# The calls, in which a letter stands for each idempotency key, the steps that the session lists, and its status.
GRADES = {
    # Refused
    "lock:402 fail": ("lock=a", "", "failed"),
    "lock:429 lock:429": ("lock=a lock=b", "", "completed"),
    "lock:refuse fail": ("lock=a", "", "failed"),
    "lock:skip fail": ("lock=a", "", "failed"),
    "order:404 fail": ("order=a", "", "failed"),
    "vend:sold vend:sold": ("vend=a vend=b", "", "completed"),
    "plain:later": ("plain=a plain=a", "", "completed"),
    # Unclear
    "lock:409 fail": ("lock=a", "lock?1", "failed"),
    "lock:500 fail": ("lock=a", "lock?1", "failed"),
    "order:502 fail": ("order=a", "order?1", "failed"),
    "plain:bug": ("plain=a", "plain?1", "completed"),
    "plain:sold": ("plain=a", "plain?1", "completed"),
    "vend:bug": ("vend=a", "vend?1", "completed"),
    "vend:own": ("vend=a", "vend?1", "completed"),
    "insist:503": ("insist=a insist=a", "", "completed"),
    "insist:503,503 fail": ("insist=a insist=a", "insist?1", "failed"),
    "insist:500,402 fail": ("insist=a insist=a", "insist?1", "failed"),
    "lock:500 lock:500 fail": ("lock=a lock=b undo-lock=c", "lock?1", "failed"),
    "plain:500,500 save plain:500,500 save debit": ("plain=a plain=b debit=c", "plain?2", "completed"),
    "debit:raise debit:raise": ("debit=a debit=a", "", "completed"),
    "plain:raise plain:raise": ("plain=a plain=b", "plain?1", "completed"),
    "lock:500 crash debit": ("lock=a debit=b", "lock?1", "completed"),
    # Lost
    "lock:504": ("lock=a", "lock", "completed"),
    "lock:504 fail": ("lock=a lock=a undo-lock=b", "", "failed"),
    "order:504 fail": ("order=a find=a undo-order=b", "", "failed"),
    "plain:504 plain:504": ("plain=a plain=a", "", "completed"),
    "order:504 order:504": ("order=a find=a", "", "completed"),
    "insist:504,402 fail": ("insist=a insist=a insist=a undo-insist=b", "", "failed"),
    "lock:reset,402 lock:reset,402 lock:reset,402": ("lock=a lock=a lock=a", "", "completed"),
}


@pytest.fixture
def play(cluster, language, tmp_path_factory):
    def start(script, workflow="doubting", crash="exception", failing_undos=0):
        scripts = Scripts(cluster, LANGUAGES[language].format("workflows"), tmp_path_factory.mktemp("doubt"))
        scripts.app += f".{workflow}"
        first, _, second = script.partition("|")
        return scripts, scripts.start("doubts", crash, [first.split(), (second or first).split(), failing_undos])

    return start


def listed(info):
    return " ".join(f"{step.name}?{step.count}" if step.fate == "unclear" else step.name for step in info.orphaned_steps)


def verdict(scripts, handle):
    info = until(lambda: (info := handle.status()).status not in ("queued", "running", "waiting") and info)
    assert info.status != "paused", info.reason
    assert len(set(scripts.effects())) == len(set(scripts.names())), "a repeated call has another idempotency key"
    return " ".join(scripts.names()), listed(info)


def test_a_step_in_doubt_is_undone_or_listed(play):
    sessions = {script: play(script) for script in ENDS} | {script: play(script, "wavering") for script in ROLLBACKS}
    assert {script: verdict(*session) for script, session in sessions.items()} == ENDS | ROLLBACKS
    assert not any(handle.status().rollbacks for script, (_, handle) in sessions.items() if "crash" not in script)


def test_every_sdk_gives_a_failure_the_same_grade_key_and_outcome(play):
    def outcome(scripts, handle):
        info = until(lambda: (info := handle.status()).status not in ("queued", "running", "waiting") and info)
        letters = dict(zip(dict.fromkeys(scripts.keys()), "abcdef"))
        return " ".join(f"{name}={letters[key]}" for name, key in zip(scripts.names(), scripts.keys())), listed(info), info.status

    sessions = {script: play(script) for script in GRADES}
    assert {script: outcome(*session) for script, session in sessions.items()} == GRADES


@pytest.mark.parametrize("language", ["python", "typescript"])
def test_a_terminal_error_for_a_status_keeps_an_earlier_doubt(play):
    expected = {
        "insist:reset,final429 fail": ("insist insist insist undo-insist", ""),
        "insist:reset,final402,final402 fail": ("insist insist insist", ""),
        "insist:reset,final401,final401 fail": ("insist insist insist insist undo-insist", ""),
    }
    sessions = {script: play(script) for script in expected}
    assert {script: verdict(*session) for script, session in sessions.items()} == expected


def test_after_a_crash_an_equal_call_of_an_undeclared_step_pauses(play):
    scripts, handle = play("plain:die plain:die", crash="kill")
    assert "again after a crash has interrupted it" in reaches(handle, "paused").reason
    assert scripts.names() == ["plain"]
    handle.resume()
    assert orphans(handle) == ["plain"]
    assert (scripts.names(), len(set(scripts.keys()))) == (["plain", "plain"], 1)


def test_only_an_equal_call_after_a_doubt_keeps_the_key(play):
    expected = {"debit:reset debit": 2, "debit:bug debit:bug": 2, "debit:reset debit:reset debit:reset": 2}
    sessions = {script: play(script) for script in expected}
    for _, handle in sessions.values():
        until(lambda handle=handle: handle.status().finished)
    assert {script: len(set(scripts.keys())) for script, (scripts, _) in sessions.items()} == expected


def test_a_retry_keeps_its_key_among_the_leftovers_of_earlier_retries(play):
    lock = "lock:reset,reset,ok,reset"
    scripts, handle = play(f"{lock} {lock} {lock} crash | {lock} {lock}", "wavering")
    completes(handle)
    assert scripts.names() == ["lock", "lock", "lock", "undo-lock", "lock", "lock"]
    first, second, third, _, fourth, fifth = scripts.keys()
    assert first == second == third != fourth == fifth


@pytest.mark.parametrize(
    ("step", "stop", "expected"),
    [
        ("linger:reset", "cancel", ("linger linger undo-linger", "")),
        ("linger:reset", "terminate", ("linger", "linger")),
        ("notify:reset", "cancel", ("notify", "notify")),
        ("linger:500", "cancel", ("linger", "linger?1")),
        ("linger:429", "cancel", ("linger", "")),
        ("notify:500", "terminate", ("notify", "notify?1")),
    ],
)
def test_a_stop_accounts_for_a_step_that_waits_for_its_retry(play, step, stop, expected):
    scripts, handle = play(step)
    until(lambda: any(step.errors for step in handle.status().steps))
    getattr(handle, stop)()
    assert verdict(scripts, handle) == expected


@pytest.fixture
def closures(cluster, tmp_path_factory):
    """Plays a script in TypeScript, with closures as its steps."""

    def start(script):
        scripts = Scripts(cluster, LANGUAGES["typescript"].format("workflows"), tmp_path_factory.mktemp("closure"))
        scripts.app += ".doubting"
        return scripts, scripts.start("doubts", "exception", [script.split(), script.split(), 0, True])

    if EDITION < 3:
        pytest.skip("roles of earlier releases only list a closure in doubt")
    return start


def test_a_typescript_closure_in_doubt_ends_like_a_top_level_step(closures):
    names = {"lock", "hold", "order", "insist", "fail"}
    expected = {script: end for script, end in ENDS.items() if {word.partition(":")[0] for word in script.split()} <= names}
    sessions = {script: closures(script) for script in expected}
    scripts, waiting = sessions["linger:reset"] = closures("linger:reset")
    until(lambda: any(step.errors for step in waiting.status().steps))
    waiting.cancel()
    expected["linger:reset"] = ("linger linger undo-linger", "")
    assert {script: verdict(*session) for script, session in sessions.items()} == expected


def test_a_typescript_closure_in_doubt_before_a_checkpoint_pauses_the_failed_session(closures):
    scripts, handle = closures("hold lock:reset save fail")
    assert "step `lock` may have taken effect, and cannot be compensated" in reaches(handle, "paused").reason
    assert scripts.names() == ["hold", "lock", "undo-hold"]
    handle.resume(accept_changes=True)
    reaches(handle, "failed")
    assert verdict(scripts, handle) == ("hold lock undo-hold", "lock")
    assert verdict(*closures("lock:reset save lock:reset fail")) == ("lock lock undo-lock", "")


def test_a_rewind_and_its_dry_run_name_a_running_step(play, cluster):
    scripts, handle = play("lock debit:hang")
    until(lambda: "debit" in scripts.names())
    dry_run = ("session", "rewind", handle.id, "--step=lock", "--dry-run")
    until(lambda: "debit" in [step["name"] for step in cluster.json(*dry_run)["plan"]["steps"]])
    handle.rewind(step="lock", confirm=["debit"])
    [rewind] = until(lambda: handle.status().rollbacks)
    (scripts.directory / "finish").touch()
    fates = {step.name: step.fate for step in rewind.steps}
    if EDITION < 3:
        assert orphans(handle) == ["debit"]
        assert fates == {"lock": "compensated", "debit": "uncompensated"}
    else:
        completes(handle)
        assert len({line for line in scripts.effects() if line.startswith("debit")}) == 1, "it keeps its idempotency key"
        assert fates == {"lock": "compensated", "debit": "retried"}


@pytest.mark.slow
def test_a_late_compensation_outlasts_its_failures_and_its_process(play):
    for failures, session in [(count, play("hold:late", failing_undos=count)) for count in (1, 5)]:
        assert verdict(*session) == ("hold" + " undo-hold" * (failures + 1), "")
    assert verdict(*play("hold:late", crash="kill")) == ("hold undo-hold undo-hold", "")
