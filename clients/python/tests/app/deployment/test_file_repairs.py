"""Repairs and rewinds of a session that runs a deployment file."""

import json
import sys

import pytest

from tools.cluster import SDK, TIMEOUT, Cluster, until

PROTOCOL = "global protocol Review(role shop, role editor) { draft() from shop to editor; approve() from editor to shop; }"
WORKER = """
import os, sys
from rekindle_worker import DONE, Role

def charge(price):
    with open(os.environ["EFFECTS"], "a") as file:
        print(price, file=file)

class Plain(Role):
    state = {}

    def pay(self, price):
        self.step("charge", lambda: charge(price))

    def round(self):
        price = self.input("price", lambda: 10)
        self.pay(price)
        self.send("editor", "draft", price)
        self.receive()
        return DONE

class Undoing(Plain):
    def pay(self, price):
        self.undoable("charge", lambda: charge(price), about=price)

    def undo(self, step):
        charge(-step.about)

globals()[sys.argv[1]].play()
"""


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.wait_for_agent()
        yield cluster


def start(cluster, client, worker):
    (source := cluster.directory / "source").mkdir()
    (source / "review.scr").write_text(PROTOCOL)
    (source / "shop.py").write_text(WORKER)
    (source / "review.toml").write_text(
        f'protocol = "review.scr"\nenv.EFFECTS = "{cluster.directory}/effects"\nenv.PYTHONPATH = "{SDK}"\n'
        f'roles.shop = {{ command = {json.dumps([sys.executable, "shop.py", worker])}, mode = "checkpoint", exit_status = "must be 0" }}\n'
        'roles.editor = { command = ["rekindle", "external"] }\n'
    )
    cluster.cli("session", "start", source / "review.toml", "--session", "review")
    handle = client.session("review")
    until(lambda: is_asked(handle, 10))
    return handle


def is_asked(handle, price):
    return [question.payload for question in handle.status().questions] == [price]


def finish(cluster, handle):
    until(lambda: is_asked(handle, 20))
    handle.signal("editor", "approve")
    handle.result(TIMEOUT)
    return (cluster.directory / "effects").read_text().split()


@pytest.mark.parametrize(
    ("command", "flag", "effects"), [("repair", "--keep", ["10"]), ("rewind", "--confirm", ["10", "20"])]
)
def test_a_later_step_is_kept_or_repeated_only_by_choice(cluster, client, command, flag, effects):
    handle = start(cluster, client, "Plain")
    correction = ("session", command, "review", "--step", "price", "--result", "20")
    assert f"{flag} charge" in cluster.cli(*correction, status=1).stderr
    cluster.cli(*correction, flag, "charge")
    assert finish(cluster, handle) == effects


def test_a_role_with_undoable_steps_is_rewound_instead(cluster, client):
    handle = start(cluster, client, "Undoing")
    correction = ("review", "--step", "price", "--result", "20", "--force")
    assert "role `shop` has undoable steps" in cluster.cli("session", "repair", *correction, status=1).stderr
    cluster.cli("session", "rewind", *correction, "--confirm", "charge 1", "--confirm", "undoable 1")
    assert finish(cluster, handle) == ["10", "20"]
