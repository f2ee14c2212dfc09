"""Runs the sessions of `vault.py`, and searches for their markers."""

import re

from helpers import APPS, forensics

from tools.cluster import TIMEOUT, Cluster, until

APP = APPS / "vault" / "vault.py"
DIARY = APP.with_name("diary.toml")
KINDS = {
    *(
        "input",
        "result",
        "argument",
        "error",
        "signal",
        "question",
        "message",
        "checkpoint",
        "output",
        "published",
        "label",
        "log",
    ),
    *("large", "child", "post", "heartbeat", "reason", "supplied", "kept", "link", "answer", "queue", "limit"),
}


def make_cluster(directory, key=None, nodes=1, **options):
    directory.mkdir()
    cluster = Cluster(directory, nodes=nodes, blobs=directory / "blobs", **options)
    cluster.node_flags = ["--public-url", "http://127.0.0.1"]
    if key:
        cluster.environment["REKINDLE_KEY_FILE"] = str(key)
    return cluster


def await_questions(handle):
    """Returns the clerk's, once the owner has one too."""
    questions = until(lambda: len(asked := handle.status().questions) == 2 and asked)
    return next(question for question in questions if question.role == "clerk")


def start(client, name, id):
    """Returns a session that was repaired, and waits for a signal and for the answer to its link."""
    labels = {"person": f"<label of {name}>"}
    handle = client.start("vault", f"<input of {name}>", id=id, labels=labels, key=f"<queue of {name}>")
    await_questions(handle)
    handle.repair("measure", result=f"<supplied of {name}>", reason=f"<reason of {name}>", force=True)
    await_questions(handle)
    return handle


def answer(handle, name):
    handle.send("go", f"<signal of {name}>", question=await_questions(handle))
    handle.signal("owner", "answer", f"<answer of {name}>")


def finish(handle, name):
    answer(handle, name)
    assert handle.result(TIMEOUT) == f"<result of {name}>"
    return handle


def kinds(text, name):
    return {kind.decode() for kind in re.findall(rf"<(\w+) of {name}>".encode(), text)}


def found(cluster, name, key=None):
    """The files in which each kind of marker can be read. The output of processes has the audit log and a deployment's logs."""
    files = {}
    for path, content in forensics.readable(cluster.directory, key):
        for kind in kinds(content, name) - ({"reason", "diary"} if path.parent == cluster.directory else set()):
            files.setdefault(kind, set()).add(str(path.relative_to(cluster.directory)))
    return files
