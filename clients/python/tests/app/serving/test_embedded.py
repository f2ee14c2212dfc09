"""`app.run` and `app.serve` without a cluster, in programs of their own."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import httpx
import pytest

from tools.cluster import TIMEOUT, Commands, until
from tools.compat.stored import node_files

pytestmark = pytest.mark.independent

PROLOGUE = """
import dataclasses, os, sys, time, rekindle
app = rekindle.App("shop")

@dataclasses.dataclass
class Receipt:
    name: str

@rekindle.step(idempotent=True)
def act(name):
    with open("effects", "a") as file:
        print(name, file=file)
    while os.path.exists(f"hold-{name}"):
        time.sleep(0.01)
    return Receipt(name)

@app.workflow
async def order(ctx) -> str:
    return "".join([(await act(name)).name for name in "abc"])
"""
RUN = 'if __name__ == "__main__": print(app.run(order, id="order-1"))'


class Project(Commands):
    def __init__(self, directory):
        super().__init__(directory)
        self.environment["REKINDLE_DIR"] = ".rekindle"
        self.started, self.prefix = [], []
        (directory / "effects").touch()

    def write(self, source):
        (self.cwd / "app.py").write_text(PROLOGUE + textwrap.dedent(source))

    def python(self, *arguments, **variables):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = [*self.prefix, sys.executable, "-u", *(arguments or ["app.py"])]
        self.started.append(subprocess.Popen(command, cwd=self.cwd, env=self.environment | variables, text=True, **pipes))
        return self.started[-1]

    def held_at(self, name, *arguments, **variables):
        (self.cwd / f"hold-{name}").touch()
        process = self.python(*arguments, **variables)
        until(lambda: name in self.effects() or process.poll() is not None)
        assert process.poll() is None, process.communicate()
        return process

    def release(self, name):
        (self.cwd / f"hold-{name}").unlink()

    def effects(self):
        return (self.cwd / "effects").read_text().split()

    def processes(self):
        """The command lines of the processes in this directory, by their ids."""
        found = {}
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (entry / "cwd").readlink().is_relative_to(self.cwd):
                    found[int(entry.name)] = (entry / "cmdline").read_text()
        return found

    def has_keeper(self):
        return any(command.endswith("\0keeper\0") for command in self.processes().values())


def finish(process, stdin="", status=0):
    output, errors = process.communicate(stdin, TIMEOUT)
    assert process.returncode == status, errors
    return output, errors


def announcement(process):
    return next(line for line in process.stderr if "web UI" in line)


def http_status(url, key=None):
    headers = {"authorization": f"Bearer {key}"} if key else {}
    return httpx.get(f"{url}/api/v1/sessions", headers=headers, trust_env=False, timeout=TIMEOUT).status_code


@pytest.fixture
def project(tmp_path):
    project = Project(tmp_path)
    yield project
    for process in project.started:
        with process:
            process.kill()
    until(lambda: not project.processes(), "the end of the embedded cluster")
    shutil.rmtree(tmp_path / ".rekindle", ignore_errors=True)


def test_a_killed_program_leaves_nothing_running_and_continues(project):
    project.write(RUN)
    first = project.held_at("b")
    assert not project.has_keeper()
    assert http_status(re.search(r"web UI: (http://[\d.:]+)\)", announcement(first))[1]) == 200
    first.kill()
    until(lambda: not project.processes())
    project.release("b")
    output, errors = finish(project.python())
    assert (output, project.effects()) == ("abc\n", ["a", "b", "b", "c"])
    assert errors.count(str(project.cwd / ".rekindle")) == 1
    assert not any("--server" in command for command in project.processes().values())
    assert project.json("session", "show", "order-1")["status"] == "completed"


def test_a_script_has_one_cluster_in_every_directory(project):
    project.write(f"""
        {RUN}
        with app.serve(), rekindle.Client() as client: print(client.session("order-1").result())
    """)
    del project.environment["REKINDLE_DIR"]
    first, second, used = (project.cwd / name for name in ("first", "second", "used"))
    for directory in first, second, used / ".rekindle/cluster":
        directory.mkdir(parents=True)

    def run_in(directory, status=0, **variables):
        project.prefix = ["env", f"--chdir={directory}"]
        return finish(project.python(project.cwd / "app.py", **variables), status=status)

    assert run_in(first)[0] == run_in(second)[0] == "abc\nabc\n"
    assert (first / "effects").read_text().split() == list("abc") and not os.listdir(second)
    assert "hint: set REKINDLE_DIR" in run_in(used, status=1)[1]

    # An earlier release has left no record, but a cluster beside the script.
    (first / ".rekindle").rename(project.cwd / ".rekindle")
    assert run_in(second)[0] == "abc\nabc\n" and not os.listdir(second)


def test_a_credential_is_masked_for_people_but_not_for_code(project):
    project.write("""
        import logging
        KEY = os.environ["MAIL_API_KEY"] = "0a1b2c3d4e5f6g7h"

        @rekindle.step
        def load(): return {"key": KEY}

        @rekindle.step
        def send(key, padded):
            logging.warning("sending with %s", key)
            raise ValueError(f"{key} is not valid")

        @app.workflow
        async def mail(ctx):
            key = (await load())["key"]
            try:
                await send(key, "." * 190 + key)
            except ValueError as error:
                raise rekindle.TerminalError(f"{key == KEY and KEY in str(error)} for {key}")

        try:
            app.run(mail, id="mail")
        except rekindle.SessionFailed as error:
            print(error)
    """)
    assert "True for ***" in finish(project.python())[0]
    project.environment.pop("REKINDLE_ENDPOINTS", None)
    commands = ["show", "mail", "--steps"], ["logs", "mail"]
    shown = "".join(project.cli("session", *command, "-o", "json").stdout for command in commands)
    assert "sending with ***" in shown and "*** is not valid" in shown and "0a1b2c" not in shown


def test_a_directory_of_a_newer_release_is_refused_with_its_level(project):
    project.write(RUN)
    finish(project.python())
    until(lambda: not project.processes())
    node_files.replace_level(project.cwd / ".rekindle/cluster/node-1", 99)
    _, errors = finish(project.python(), status=1)
    assert "is now at 99" in errors and "a newer release has upgraded this data directory" in errors, errors


@pytest.mark.slow
def test_a_worker_shares_the_cluster_and_continues_the_session_of_an_interrupted_script(project):
    project.write(f"import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n{RUN}")
    script = project.held_at("b")
    worker = project.python("-m", "rekindle", "worker", "app:app")
    assert any("serving app `shop`" in line for line in worker.stderr)
    script.send_signal(signal.SIGINT)
    assert any("running steps" in line for line in script.stderr)
    project.release("b")
    finish(script, status=-signal.SIGINT)
    client = "import rekindle; print(rekindle.Client().session('order-1').result(or_paused=True))"
    assert finish(project.python("-c", client))[0] == "abc\n"
    assert project.effects() == ["a", "b", "c"]
    worker.terminate()
    finish(worker)


@pytest.mark.slow
def test_a_killed_cluster_is_started_again(project):
    # An idempotent step starts before its grant is durable, so it may run again.
    project.write(f"act = rekindle.step(act.__wrapped__)\n{RUN}")
    script = project.held_at("b")
    [server] = [id for id, command in project.processes().items() if "--server" in command]
    os.kill(server, signal.SIGKILL)
    until(lambda: server not in project.processes())
    project.release("b")
    assert finish(script)[0] == "abc\n"
    assert project.effects() == ["a", "b", "c"]


@pytest.mark.slow
def test_a_forked_child_does_not_keep_the_cluster(project):
    project.write("""
        with app.serve():
            if os.fork():
                os._exit(0)
            print(os.getpid())
            sys.stdin.read()
        print("left")
        os._exit(0)
    """)
    parent = project.python()
    child = int(parent.stdout.readline())
    until(lambda: list(project.processes()) == [child])
    assert finish(parent)[0] == "left\n"


@pytest.mark.slow
def test_a_replay_with_another_hash_order_stops_before_any_step(project):
    project.write("""
        @app.workflow
        async def unordered(ctx):
            await act("".join(set("abcdefghijklmnop")))
            await act("last")
        app.run(unordered, id="order-1")
    """)
    first = project.held_at("last", PYTHONHASHSEED="1")
    first.kill()
    first.wait()
    project.release("last")
    _, errors = finish(project.python(PYTHONHASHSEED="2"), status=1)
    assert "SessionPaused" in errors and "iterate over a set with `sorted(...)`" in errors
    assert len(project.effects()) == 2


@pytest.mark.slow
def test_a_breakpoint_uses_the_terminal(project):
    project.write("""
        @app.workflow
        async def debugged(ctx, number):
            breakpoint()
            return ctx.incarnation
        print("incarnation", app.run(debugged, 21))
    """)
    output, _ = finish(project.python(), "p 2 * number\ncontinue\n")
    assert "(Pdb) 42" in output and "incarnation 1" in output


@pytest.mark.slow
def test_a_notebook_runs_an_edited_cell(project):
    from jupyter_client import KernelManager

    kernel = KernelManager(connection_file=str(project.cwd / "kernel.json"), transport="ipc", ip=str(project.cwd / "k"))
    kernel.start_kernel(cwd=str(project.cwd), env=project.environment | {"IPYTHONDIR": str(project.cwd / "ipython")})
    client = kernel.client()
    try:
        client.start_channels()
        client.wait_for_ready(TIMEOUT)

        def cell(source):
            reply = client.execute(source, user_expressions={"it": "result"}, reply=True, timeout=TIMEOUT)["content"]
            assert reply["status"] == "ok", json.dumps(reply)
            return reply["user_expressions"]["it"]["data"]["text/plain"]

        edited = "@app.workflow\nasync def order(ctx):\n    return (await act('edited')).name\nresult = app.run(order)"
        served = "async with app.serve() as flows:\n    result = [await (await flows.start(order)).result()]"
        assert cell(PROLOGUE + "result = app.run(order)") == "'abc'"
        assert cell(edited) == "'edited'"
        assert cell(served) == "['edited']"
    finally:
        client.stop_channels()
        kernel.shutdown_kernel(now=True)


@pytest.mark.slow
def test_an_input_that_kills_the_process_spares_other_runs_and_pauses(project):
    project.write("""
        @app.workflow
        async def parse(ctx):
            await ctx.step("parse", lambda: ctx.session == "bad" and os._exit(9), idempotent=True)
        app.run(parse, id=sys.argv[1])
    """)
    for death in range(4):
        finish(project.python("app.py", "bad"), status=9)
        until(lambda: not project.processes())
        if death == 0:
            assert "unfinished sessions (1): `bad`" in finish(project.python("app.py", "good"))[1]
    assert "SessionPaused" in finish(project.python("app.py", "bad"), status=1)[1]


@pytest.mark.slow
def test_a_death_is_no_failed_compensation(project):
    project.write("""
        def refund(_):
            if sys.argv[1] == "refund":
                os._exit(9)
            print("refunded")

        @rekindle.step(compensate=refund)
        def charge(what):
            return what

        @app.workflow(deterministic=False, max_restarts=0)
        async def pay(ctx):
            await charge(sys.argv[1])
            if sys.argv[1] == "charge":
                os._exit(9)
        if __name__ == "__main__":
            app.run(pay, id="pay")
    """)
    for place in ("charge", "refund"):
        finish(project.python("app.py", place), status=9)
    assert finish(project.python("app.py", "nowhere"))[0] == "refunded\n"


def test_a_directory_that_cannot_be_used_is_reported(project):
    project.write(RUN)
    _, errors = finish(project.python(REKINDLE_DIR="effects"), status=1)
    assert "cannot use the directory" in errors and "REKINDLE_DIR" in errors


def test_a_command_finds_the_cluster_of_a_parent_directory(project):
    project.write(RUN)
    script = project.held_at("b")
    # Compiled TypeScript leaves such a directory, without a cluster.
    (project.cwd / "src/shop/.rekindle").mkdir(parents=True)
    below = Commands(project.cwd / "src/shop")
    command = [below.binary, "embedded", "-o", "json"]
    with subprocess.Popen(command, cwd=below.cwd, env=below.environment, stdout=subprocess.PIPE) as user:
        address = user.stdout.readline()
        user.terminate()
    assert json.loads(address)["directory"] == str(project.cwd / ".rekindle")
    project.release("b")
    finish(script)


@pytest.mark.slow
def test_sigterm_to_every_process_loses_no_step_although_the_block_is_never_left(project):
    project.write("""
        import signal
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        handle = app.serve().__enter__().start(order, id="order-1")
        while handle.status() != "completed":
            time.sleep(0.05)
    """)
    script = project.held_at("b")
    for id in project.processes():
        os.kill(id, signal.SIGTERM)
    assert any("running steps" in line for line in script.stderr)
    project.release("b")
    finish(script)
    until(lambda: not project.processes())
    finish(project.python())
    assert project.effects() == ["a", "b", "c"]


@pytest.mark.slow
def test_a_copy_runs_beside_its_original(project):
    project.write("""
        with app.serve() as client:
            client.start(order, id=sys.argv[1]).result()
            print(*sorted(it.id for it in client.list()))
            sys.stdin.read()
    """)
    finish(project.python("app.py", "first"))
    for name in ("early", "unmarked"):
        shutil.copytree(project.cwd / ".rekindle/cluster", project.cwd / ".rekindle" / name / "cluster")
    # Release 0.4.0 does not record where a directory is.
    (project.cwd / ".rekindle/unmarked/cluster/home").unlink()
    for id, directory in [("one", ".rekindle/early"), ("two", ".rekindle"), ("three", ".rekindle/unmarked")]:
        script = project.python("app.py", id, REKINDLE_DIR=directory)
        assert script.stdout.readline() == f"first {id}\n", script.communicate()
    finish(script)
    assert finish(project.python("app.py", "three", REKINDLE_DIR=directory))[0] == "first three\n"


def test_the_key_command_runs_in_the_directory_of_the_program(project):
    project.write(RUN)
    project.cli("cluster", "key", "create", "key")
    assert finish(project.python(REKINDLE_KEY_COMMAND="cat key"))[0] == "abc\n"
    assert list(project.cwd.glob(".rekindle/**/encrypted-db"))


@pytest.mark.slow
def test_an_option_without_effect_gives_a_warning(project):
    project.write('@app.workflow(stall_timeout=5)\nasync def idle(ctx): pass\napp.run(idle)')
    assert "`stall_timeout` has no effect on an embedded cluster" in finish(project.python())[1]


@pytest.mark.slow
def test_the_keeper_starts_with_the_first_hosted_worker(project):
    project.write(RUN)
    script = project.held_at("b")
    assert not project.has_keeper()
    (project.cwd / "hosted.py").write_text(PROLOGUE.replace('"shop"', '"hosted"').replace('"effects"', "os.devnull").replace("abc", "xy"))
    project.deploy("hosted.py")
    project.cli("session", "start", "--app", "hosted.order", "--session", "hosted-1")
    until(lambda: project.json("session", "show", "hosted-1")["status"] == "completed")
    assert project.has_keeper()
    project.release("b")
    finish(script)


@pytest.mark.slow
def test_a_program_needs_no_proc_file_system(project, unavailable):
    if os.geteuid() != 0:
        unavailable("hiding /proc needs root")
    project.write(RUN)
    # Only the link to the executable remains, which other systems provide by a call.
    hide = 'mount -t tmpfs none /proc && mkdir /proc/self && ln -s "$0" /proc/self/exe && exec "$@"'
    project.prefix = ["unshare", "--mount", "sh", "-c", hide, project.binary]
    first = project.held_at("b")
    url, key = re.search(r"web UI: (\S+)/#token=(\w+)", announcement(first)).groups()
    assert [http_status(url, shown) for shown in (key, None, key[::-1])] == [200, 403, 403]
    first.kill()
    until(lambda: not project.processes())
    project.release("b")
    assert (finish(project.python())[0], project.effects()) == ("abc\n", ["a", "b", "b", "c"])
    listed = subprocess.check_output([*project.prefix, project.binary, "session", "list"], cwd=project.cwd, env=project.environment)
    assert b"order-1" in listed
