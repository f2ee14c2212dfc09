"""A short run for each SDK. REKINDLE names the binary, and the Rust examples are built beside it."""

import shutil

import pytest

from tools.cluster import binary
from tools.generator.__main__ import main
from tools.generator.interpreters import LANGUAGES

# A UUID of a hidden round, a draw in a task after a restore, and an output before a divergence were repeated.
REGRESSIONS = (907, 3734, 3279, 101459)

FAST_IN_PYTHON = ["python", *(pytest.param(name, marks=pytest.mark.slow) for name in ("typescript", "rust"))]

# The generator reports a program that hangs after 300 s.
pytestmark = [pytest.mark.independent, pytest.mark.timeout(400)]


@pytest.fixture(autouse=True)
def restored_log_level(caplog):
    """The generator silences the SDK's warnings, which other tests expect."""
    caplog.set_level("NOTSET", "rekindle")


def run(language, seeds, *flags):
    programs = ["--programs", str(len(seeds)), "--seeds", *map(str, seeds)]
    return main([str(binary()), "--language", language, *programs, *flags])


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_programs_that_found_faults_keep_the_guarantees(language):
    assert run(language, REGRESSIONS) == 0


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_generated_programs_keep_the_guarantees(language):
    assert run(language, range(1, 26)) == 0


# Deploying the TypeScript interpreter takes several seconds.
@pytest.mark.parametrize("language", FAST_IN_PYTHON)
def test_rollbacks_rewinds_and_forks_are_transparent(language):
    assert run(language, (7, 13, 18, 23, 24, 38, 40, 315, 460, 5206, 8437), "--oracle", "--basic", "--nodes", "1") == 0


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_kills_of_workers_agents_and_leaders_are_transparent(language):
    # The last two delete a session, and pause a waiting role to upgrade it.
    seeds = [*range(1, 10), 15, 20, 43, 48, *((56, 472) if language == "python" else ())]
    assert run(language, seeds, "--oracle", "--basic") == 0


# These fail in release 0.4.0: by doubts, a pool's keys, draws, a callback, a deadline, a cleanup and an operator's repairs.
# In the last, a role retries a step in doubt after a rollback has left its earlier retries behind.
@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_effects_in_doubt_are_undone_or_named(language):
    assert run(language, (83, 141, 218, 89, 213, 129, 824, 1664, 393, 2099, 119), "--oracle", "--nodes", "1") == 0


# The mode fails unless a run loses an outcome that its role has seen.
@pytest.mark.slow
def test_a_kill_of_the_agent_at_every_point_of_pipelined_plans_is_transparent(capsys):
    assert run("python", (231, 373, 405), "--oracle", "--every-point", "--nodes", "1") == 0
    assert "31 points" in capsys.readouterr().out


# A worker confirms the end of a cut connection, so the run does not wait for its long lease.
@pytest.mark.slow
def test_an_attached_worker_that_acts_after_it_is_cut_off_is_transparent(capsys):
    seeds = (63, 96)
    assert run("python", seeds, "--oracle", "--basic", "--nodes", "1", "--attached", "--faults", "cut", "--lease", "20") == 0
    assert "late steps" in capsys.readouterr().out


# Each kind in `WIDE`, from `site-packages`. All of these seeds fail in release 0.5.0.
@pytest.mark.slow
def test_no_edit_of_an_installed_app_passes_in_silence():
    flags = ("--edits", "--hosting", "attached", "--on-change", "pause", "--build", "installed")
    assert run("python", (18, 20, 22, 29, 35, 42, 47, 115), *flags, "--claim-timeout", "1h") == 0


# One batch for each kind of worker. Most of these seeds fail in release 0.4.0; the others have harmless or patched edits.
@pytest.mark.slow
@pytest.mark.parametrize("language", ["python", "typescript"])
def test_no_edit_gives_an_outcome_to_another_request(language, capsys, unavailable):
    if language == "typescript" and not shutil.which("esbuild"):
        unavailable("esbuild is not installed")
    hosted = (4, 21, 23, 53, 82, 114, 151, 164, 202, 227)
    attached = (12, 33, 36, 44, 58, 78, 112, 221, 235, 294)
    embedded = (19, 32, 35, 37, 46, 62, 66, 86, 240, 245)
    last_batch = (206, 210)
    flags = ("--edits", "--batch", "10", "--concurrency", "3", "--claim-timeout", "1h")
    assert run(language, hosted + attached + embedded + last_batch, *flags) == 0
    summary = capsys.readouterr().out
    assert all(f"verdicts `{verdict}`" in summary for verdict in ("same", "changed", "differs"))


@pytest.mark.parametrize("language", FAST_IN_PYTHON)
def test_stopped_workflows_clean_up_as_in_asyncio(language):
    # In Python, seed 74 has a block that raises long before a call beside it is abandoned. In TypeScript, 316 and 327 throw after a success,
    # and 221 catches that.
    seeds = [*range(1, 41), *{"python": (74, 343, 713), "typescript": (120, 221, 316, 327, 362)}.get(language, ())]
    assert run(language, seeds, "--stops") == 0


@pytest.mark.parametrize("language", FAST_IN_PYTHON)
def test_a_repaired_session_ends_like_the_corrected_program(language, capsys):
    assert run(language, range(1, 13), "--repairs") == 0
    summary = capsys.readouterr().out
    assert "finished without a pause" in summary and " paused" in summary


@pytest.mark.parametrize("language", FAST_IN_PYTHON[:2])
def test_a_replay_takes_the_branch_of_its_first_run(capsys, language):
    assert run(language, range(1, 41), "--replays") == 0
    assert " repeated readings" in capsys.readouterr().out


@pytest.mark.slow
def test_a_repair_keeps_the_draws_of_concurrent_steps_that_a_replay_has_repeated():
    """In about half of these runs, the replay reports a draw at an earlier position than the first run has."""
    assert run("typescript", [2749] * 12, "--replays") == 0
