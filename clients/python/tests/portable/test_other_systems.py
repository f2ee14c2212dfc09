"""What the SDK does differently on Windows, and for values that were recorded there."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path, PurePosixPath, PureWindowsPath

import pytest

from rekindle import codecs
from rekindle.codecs import exact
from rekindle.worker.values import leaves
from rekindle.worker.transport.subprocesses import ThreadedSubprocessLoop

TIMEOUT = 120


@pytest.fixture
def run():
    loop, errors = ThreadedSubprocessLoop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    yield lambda coroutine: loop.run_until_complete(asyncio.wait_for(coroutine, TIMEOUT))
    loop.close()
    assert not errors


def python(source):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    return asyncio.create_subprocess_exec(sys.executable, "-ISc", f"import sys; {source}", **pipes)


def test_a_subprocess_exchanges_more_than_its_pipes_hold(run):
    async def main():
        process = await python("sys.stdout.buffer.writelines(sys.stdin.buffer); sys.exit('done')")
        output, errors = await process.communicate(data)
        return output, errors.strip(), process.returncode

    data = b"a line\n" * 100_000
    assert run(main()) == (data, b"done", 1)


def test_a_subprocess_may_ignore_its_input(run):
    async def main():
        process = await asyncio.create_subprocess_shell("exit 3", stdin=subprocess.PIPE)
        return await process.communicate(bytes(1 << 20)), process.returncode

    assert run(main()) == ((None, None), 3)


def test_a_subprocess_is_killed(run):
    async def main():
        process = await python("print('ready', flush=True); sys.stdin.read()")
        line = await process.stdout.readline()
        process.kill()
        return line.strip(), await process.wait() != 0

    assert run(main()) == (b"ready", True)


FOREIGN = PurePosixPath if os.name == "nt" else PureWindowsPath


@pytest.mark.parametrize(
    ("text", "restored"), [("out/a.txt", Path("out", "a.txt")), ("C:/a.txt", FOREIGN("C:/a.txt"))], ids=["relative", "drive"]
)
def test_a_path_of_the_other_system_is_restored(text, restored):
    content_type, body = codecs.join(exact.encode(FOREIGN(text)))
    # Names the class that cannot be instantiated here, and keeps the length.
    concrete = body.replace(b"pathlib:Pure", b"pathlib:").replace(b'Path"', b'Path"    ')
    value = exact.decode(content_type, concrete)
    assert (type(value), value) == (type(restored), restored)


def test_a_path_argument_has_one_digest_on_all_systems():
    windows, posix = (leaves.form(cls)([cls("out", "a.txt")]) for cls in (PureWindowsPath, PurePosixPath))
    assert windows == posix
