"""Deployment files whose protocols need an app."""

import json
import re
import shutil
import sys

import pytest
from helpers import APPS

from rekindle import ClientError
from tools.cluster import SDK, TIMEOUT, Commands, until

JOBS = APPS / "jobs"
RECEIVER = """read start; echo '{"type":"receive"}'; read message"""


def role(name, function=None, more=""):
    return f"[roles.{name}]\ncommand = {json.dumps([sys.executable, 'lines.py', function or name])}\n{more}\n"


def score(top="", reader=""):
    return (
        f'protocol = "jobs.scr"\nname = "Score"\n{top}\n'
        + role("reader", more=f"env = {{ ITEMS = 1 }}\n{reader}")
        + role("worker", "member", "count = 2\nfresh_at_borders = true")
        + role("writer", more='mode = "replay"')
    )


PAY = (
    'protocol = "jobs.scr"\nname = "Pay"\n'
    + role("shop")
    + role("bank")
    + '[roles.manager]\ncommand = ["rekindle", "external"]'
)


@pytest.fixture
def job(tmp_path):
    return shutil.copytree(JOBS, tmp_path / "job")


def write_pay(job):
    (job / "pay.toml").write_text(f"env.PYTHONPATH = {json.dumps(str(SDK))}\n{PAY}")
    return job / "pay.toml"


def rekindle(job, text, *arguments):
    (job / "job.toml").write_text(text)
    return Commands(job).run(*arguments, "job.toml")


@pytest.mark.slow
def test_a_pool_has_a_dead_letter_and_resumes_from_checkpoints(job):
    run = rekindle(job, score('checkpoint_every = "1ms"'), "run", "--env", "ITEMS=40", "--size", "worker=3")
    assert run.returncode == 0, run.stderr
    items = [item for item in range(40) if item != 4]
    assert json.loads(re.search(r"writer: (.*)", run.stdout)[1]) == [items, [[4, 3]]]
    assert sorted(map(int, (job / "effects").read_text().split())) == items
    assert "the worker of role `writer` was killed by signal 9" in run.stderr
    assert "poison" in run.stderr


def test_an_external_role_answers_or_misses_its_deadline(cluster, client, job):
    cluster.cli("session", "start", write_pay(job), "--session", "answered")
    handle = client.session("answered")
    until(lambda: handle.status().status == "waiting")
    handle.signal("manager", "approve")
    assert list(handle.outputs("shop")) == ["approve"]

    (job / "jobs.scr").write_text((JOBS / "jobs.scr").read_text().replace("24h", "10ms"))
    cluster.deploy(job / "pay.toml")
    handle = client.start("pay")
    handle.result(timeout=TIMEOUT)
    assert list(handle.outputs("shop")) == ["expired"]


def test_a_repeated_signal_does_not_answer_the_next_question(cluster, client, job):
    cluster.cli("session", "start", write_pay(job), "--session", "repeated")
    handle = client.session("repeated")
    until(lambda: handle.status().questions)
    handle.pause()
    until(lambda: handle.status().status == "paused")
    handle.signal("manager", "approve")
    with pytest.raises(ClientError, match="question"):
        handle.signal("manager", "approve")
    handle.resume()
    assert list(handle.outputs("shop")) == ["approve"]


def test_a_signal_before_its_question_is_refused(cluster, client, job):
    cluster.cli("session", "start", write_pay(job), "--session", "early", "--delay", "1h")
    with pytest.raises(ClientError, match="role `manager` has no open question"):
        client.session("early").signal("manager", "approve")
    assert "role `manager` has no open question" in cluster.run("session", "signal", "early", "approve").stderr
    client.session("early").terminate()


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (score('strategy = "one-for-one"'), "hint: remove `strategy`"),
        (score('strategy = "rest-for-one"'), "hint: remove `strategy`"),
        (score('checkpoint_every = "5"'), "or a duration"),
        (score(reader='agent = "a"\nplace.label = "b"'), "[roles.reader]: `agent` pins"),
        (score(reader='mode = "stateless"'), 'write mode = "replay"'),
        (score().replace("roles.writer", "roles.sink"), "has no role `sink`"),
    ],
)
def test_a_setting_that_cannot_work_is_rejected(job, text, message):
    assert rekindle(job, score(), "protocol", "check").returncode == 0
    for command in (["protocol", "check"], ["run"]):
        run = rekindle(job, text, *command)
        assert run.returncode == 1
        assert message in run.stdout + run.stderr


@pytest.mark.slow
def test_a_role_in_mode_checkpoint_resumes_at_its_checkpoint(job):
    text = score('engine = "app"').replace('mode = "replay"', 'mode = "checkpoint"')
    run = rekindle(job, text, "run", "--env", "ITEMS=40")
    assert run.returncode == 0, run.stderr
    assert json.loads(re.search(r"writer: (.*)", run.stdout)[1])[0] == [n for n in range(40) if n != 4]
    assert "it is not deterministic" in run.stderr and "unaffected: reader, worker" in run.stderr


@pytest.mark.slow
def test_stateless_roles_file_checkpoints_stalls_limits_and_secrets(job):
    (job / "token").write_text("sk-0123456789\n")
    text = (
        'protocol = "modes.scr"\nengine = "app"\ncheckpoint_every = "1ms"\n'
        + role("asker", more='open_files = 77\nsecrets = { TOKEN = { file = "token" } }')
        + role("echo", more='mode = "stateless"\nstall_timeout = "3s"')
    ).replace("lines.py", "modes.py")
    run = rekindle(job, text, "run")
    assert run.returncode == 0, run.stderr
    assert "(`stall_timeout`)" in run.stderr and "stateless at 2: asker!second" in run.stderr
    assert json.loads(re.search(r"asker: (.*)", run.stdout)[1]) == [[1, 2], 77]
    assert "secret ***" in run.stderr and "sk-0123456789" not in run.stderr


def test_a_missing_program_pauses_the_session_with_its_name(job):
    text = score("max_restarts = 0").replace(json.dumps([sys.executable, "lines.py", "reader"]), '"./absent"')
    run = rekindle(job, text, "run")
    assert run.returncode == 1
    assert "`./absent` is not found" in run.stderr


def test_a_snapshot_file_of_format_1_still_starts(cluster, client, job):
    (job / "pay.toml").write_text(f"env.PYTHONPATH = {json.dumps(str(SDK))}\n{PAY}")
    # The recorded session waits for the manager, with a deadline of a century.
    (job / "jobs.scr").write_text((JOBS / "jobs.scr").read_text().replace("24h", "876000h"))
    cluster.cli("session", "start", job / "pay.toml", "--session", "copy", "--from", JOBS / "pay-snapshot-1.json")
    handle = client.session("copy")
    handle.resume()
    (question,) = handle.status().questions
    assert question.payload == 7
    handle.signal("manager", "approve")
    assert list(handle.outputs("shop")) == ["approve"]


def test_run_resumes_a_copy_only_when_it_is_repeated(job):
    (job / "jobs.scr").write_text((JOBS / "jobs.scr").read_text().replace("24h", "876000h"))
    command = ("run", write_pay(job), "--from", JOBS / "pay-snapshot-1.json", "--signal", "manager:approve")
    refused = Commands(job).run(*command)
    assert refused.returncode == 2 and "add --data-dir and --session" in refused.stderr
    first, second = (Commands(job).run(*command, "--data-dir", job / ".data", "--session", "copy") for _ in range(2))
    assert (first.returncode, first.stdout.count("shop:")) == (1, 0), first.stderr
    assert second.returncode == 0 and 'shop: "approve"' in second.stdout, second.stderr


@pytest.mark.parametrize(("again", "effects", "status"), [("3 2 1", "1 2 3", 0), ("4 2 1 3", "1 2 3 4", 0), ("3 1", "1 2 3", 1)])
def test_a_keyed_step_runs_once_in_any_order(job, again, effects, status):
    text = f'protocol = "reordered.scr"\nengine = "app"\nenv.AGAIN = "{again}"\n' + role("shop", more='mode = "restart"') + role("bank")
    run = rekindle(job, text.replace("lines.py", "reordered.py"), "run")
    assert (job / "effects").read_text().split() == effects.split()
    assert run.returncode == status, run.stderr
    assert ("was rolled back across step `charge-2" in run.stderr) == bool(status)
    assert "orphan" not in run.stderr or status


def test_files_of_one_name_in_two_directories_share_no_written_file(cluster, client, tmp_path):
    script = """read start; cat data >> "$0"; echo changed > data; echo '{"type":"send","to":"bank","label":"stop"}'"""
    for team in ("first", "second"):
        (directory := tmp_path / team).mkdir()
        (directory / "data").write_text(f"{team}\n")
        (directory / "stop.scr").write_text("global protocol Stop(role shop, role bank) { stop() from shop to bank; }")
        commands = {"shop": ["sh", "-c", script, str(tmp_path / "seen")], "bank": ["sh", "-c", RECEIVER]}
        roles = "".join(f"roles.{name}.command = {json.dumps(command)}\n" for name, command in commands.items())
        (directory / "nightly.toml").write_text(f'protocol = "stop.scr"\n{roles}')
        cluster.cli("session", "start", directory / "nightly.toml", "--session", team)
        client.session(team).result(TIMEOUT)
    assert (tmp_path / "seen").read_text().split() == ["first", "second"]
