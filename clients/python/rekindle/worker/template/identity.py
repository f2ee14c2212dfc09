"""Gives a forked worker the command line and environment of a newly started one, in Python and as `ps` and `/proc` show them.

The kernel shows the memory in which the template received them. A worker overwrites two places there, as
`setproctitle` does: the word `zygote`, and a variable that the agent has padded for this purpose.
"""

from __future__ import annotations

import os
import sys
import threading

_PLACEHOLDER = b"REKINDLE_TEMPLATE"
_COMMAND = b"\0rekindle\0%s\0"
# The positions of `arg_start` and `env_start` among the fields of /proc/PID/stat that follow the program's name.
_START_FIELDS = {"cmdline": 45, "environ": 47}


def obstacle() -> str:
    """Why this host does not allow that, or "" if it does."""
    try:
        _overwrite("cmdline", _COMMAND % b"zygote", _COMMAND % b"zygote")
        _overwrite("environ", _placeholder(), _placeholder())
    except (OSError, LookupError, ValueError) as error:
        return f"a process cannot change its command line here: {error}"
    return ""


def assume(variables: list[bytes]) -> None:
    """Adds the variables, each of which is `NAME=VALUE`."""
    placeholder = _placeholder()
    del os.environb[_PLACEHOLDER]
    for variable in variables:
        name, _, value = variable.partition(b"=")
        os.environb[name] = value
    # Some tools stop reading at an empty entry, so a shorter placeholder fills the rest.
    _overwrite("environ", placeholder, b"\0".join([*variables, _PLACEHOLDER + b"="]).ljust(len(placeholder), b"."))
    _overwrite("cmdline", _COMMAND % b"zygote", _COMMAND % b"worker")
    for arguments in (sys.argv, sys.orig_argv):
        arguments[arguments.index("zygote")] = "worker"
    # Only recent versions of Python update the id after a fork.
    vars(threading.main_thread())["_native_id"] = threading.get_native_id()


def _placeholder() -> bytes:
    return b"%s=%s" % (_PLACEHOLDER, os.environb[_PLACEHOLDER])


def _overwrite(file: str, old: bytes, new: bytes) -> None:
    if len(new) != len(old):
        raise ValueError(f"{len(new)} bytes cannot replace {len(old)}")
    start = int(_read("stat").rpartition(b")")[2].split()[_START_FIELDS[file]])
    address = start + _read(file).index(old)
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        if os.pread(memory.fileno(), len(old), address) != old:
            raise ValueError(f"/proc/self/stat does not locate its {file}")
        os.pwrite(memory.fileno(), new, address)


def _read(file: str) -> bytes:
    with open(f"/proc/self/{file}", "rb", buffering=0) as stream:
        return stream.readall()
