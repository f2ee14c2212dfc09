"""Journals store digests, so editions 1 and 2 and all claims must compute those of release 0.5.0, which wrote the JSON file."""

import json
import threading
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import httpx  # noqa: F401 (`Channel` claims to be from it)
import pytest
from rekindle import editions
from rekindle.worker.replay.memos import Memos
from rekindle.worker.steps import signatures
from rekindle.worker.steps.call import Call
from rekindle.worker.steps.requests import Request

from helpers import samples

RELEASED = json.loads(Path(__file__).with_name("released_digests.json").read_text("utf-8"))


def call(name: str, edition: int) -> Call:
    run = SimpleNamespace(rules=editions.CURRENT if edition == 3 else editions.EARLIER, context=object(), loaded=None, pauses_on_change=False, memos=Memos(Mock(), {}))
    run.role, run.tasks = SimpleNamespace(function=samples.pay), SimpleNamespace(is_concurrent=False)
    run.tokens, run.start = (), {}
    call = SimpleNamespace(run=run, function=samples.ship, arguments=(samples.VALUES[name](),), keywords={})
    call.varies, call.is_declared, call.is_untracked = (), False, False
    return call


@pytest.mark.parametrize("name", samples.VALUES)
def test_edition_2_signs_a_call_as_the_release_did(name: str) -> None:
    signature = signatures.of_step(call(name, 2), {})
    assert signature == RELEASED[name]["signature"]
    assert signatures.identity(call(name, 2), signature) == RELEASED[name]["digest"]


@pytest.mark.parametrize("name", samples.VALUES)
def test_each_edition_claims_the_effects_that_the_release_has_left(name: str) -> None:
    # The current rules compare all attributes of a class, whatever its name.
    for edition in (2,) if name == "client" else (2, 3):
        request = Request(call(name, edition))
        assert [request.digest, request.hidden, request.is_opaque] == RELEASED[name]["request"]


class Channel:
    """Stands for a library's class, whose name suggests a connection."""

    __module__ = "httpx"

    def __init__(self, name, token=None):
        self.name, self.token, self.lock, self.calls = name, token, threading.Lock(), 0


@pytest.mark.parametrize(("memo", "tells_apart"), [("0", False), ("+0", True)])
def test_a_library_object_counts_by_its_constructor_unless_an_earlier_release_began_the_role(memo: str, tells_apart: bool) -> None:
    def digest(channel):
        described = call("client", 3)
        described.run.memos, described.arguments = Memos(Mock(), {"memos": {"edition/3": memo}}), (channel,)
        request = Request(described)
        assert not request.is_opaque
        return request.digest

    used = Channel("sales", token="filled in")
    used.calls = 3
    assert digest(used) == digest(Channel("sales"))
    assert (digest(Channel("sales")) != digest(Channel("support"))) == tells_apart
