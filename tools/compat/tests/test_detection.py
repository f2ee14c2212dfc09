"""The check fails on a break and passes on an addition. REKINDLE names the binary under test."""

import copy
import json
import os
import re
import subprocess
import sys
import types
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from tools.cluster import binary
from tools.compat import record
from tools.compat.scratch import scratch
from tools.compat.surfaces import behaviour, openapi, protobuf, python_sdk, typescript_sdk

ROOT = Path(__file__).resolve().parents[3]
BINARY = binary()


def executable(path, content):
    path.write_bytes(content)
    path.chmod(0o755)
    return path


@pytest.mark.slow
def test_a_renamed_flag_fails_the_check(tmp_path):
    # The same binary that compiling it with the other name would give.
    renamed = executable(tmp_path / "rekindle", BINARY.read_bytes().replace(b"kill-leader", b"stop-leader"))
    command = [sys.executable, "-m", "tools.compat", "check", renamed, "cli"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    renamed.unlink()
    assert done.returncode == 1, done.stderr
    assert "rekindle run: switch --kill-leader" in done.stdout


@pytest.mark.slow
def test_hidden_flags_values_and_commands_count_as_present(tmp_path):
    script = f"""#!/bin/sh
help=$("{BINARY.resolve()}" "$@") || exit
printf '%s\\n' "$help" | grep -Ev -e '--kill-leader|--namespace|- svg:|^  cordon '
"""
    assert record.check("cli", executable(tmp_path / "rekindle", script.encode())) == []


@pytest.fixture(scope="module")
def descriptors():
    return protobuf.descriptors(BINARY)


def after_change(descriptors, change):
    files = copy.deepcopy(descriptors)
    (status,) = (message for file in files for message in file.message_type if message.name == "Status")
    change(status, next(field for field in status.field if field.name == "level"))
    return record.breaks(record.load("protobuf"), protobuf.facts(files))


@pytest.mark.parametrize(
    "change",
    [
        lambda message, field: setattr(field, "type", FieldDescriptorProto.TYPE_STRING),
        lambda message, field: setattr(field, "label", FieldDescriptorProto.LABEL_REPEATED),
        lambda message, field: setattr(field, "number", 999),
        lambda message, field: setattr(field, "name", "feature_level"),
        lambda message, field: message.field.remove(field),
    ],
    ids=["retyped", "repeated", "renumbered", "renamed", "removed"],
)
def test_a_changed_field_fails_the_check(descriptors, change):
    (found,) = after_change(descriptors, change)
    assert found.startswith("rekindle.v1.Status.level: uint32 = ")


def test_an_added_field_passes(descriptors):
    assert after_change(descriptors, lambda message, field: message.field.add(name="added", number=999)) == []


@pytest.mark.parametrize(
    ("now", "lost"),
    [
        ({"roles": [{"position": 2, "added": True}]}, []),
        ({"roles": [{"position": "2"}]}, [".roles[].position: number (now: string)"]),
        ({"roles": [{"events": 2}]}, [".roles[].position: number"]),
    ],
)
def test_json_keys(now, lost):
    before = set(behaviour.json_facts("", {"roles": [{"position": 1}]}))
    assert record.breaks(before, set(behaviour.json_facts("", now))) == lost


def test_a_renamed_metric_label_is_a_break():
    def facts(label):
        return set(behaviour.metric_facts(f'# TYPE sessions gauge\nsessions{{{label}="running"}} 1\n'))

    assert record.breaks(facts("phase"), facts("state")) == ["sessions: has label phase (now: has label state)"]


@pytest.mark.parametrize(
    ("send", "compatible"),
    [
        (lambda to, payload=None, timeout=None: None, True),
        (lambda peer, payload=None: None, False),
        (lambda to, payload: None, False),
        (lambda to, payload=None, *, timeout: None, False),
    ],
)
def test_python_signatures(send, compatible):
    def facts(function):
        return set(python_sdk.facts(types.SimpleNamespace(__name__="sdk", __all__=["send"], send=function)))

    assert (record.breaks(facts(lambda to, payload=None: None), facts(send)) == []) == compatible


def test_typescript_exports(tmp_path):
    def facts(source):
        (tmp_path / "index.ts").write_text(source)
        return typescript_sdk.facts(tmp_path / "index.ts")

    before = facts("export interface Options { key?: string }; export class Handle { send(to: string) {} }")
    added = "export interface Options { key?: string | number }; export class Handle { send(to: string, n = 1) {} }"
    assert record.breaks(before, facts(added)) == []
    changed = "export interface Options { key: string }; export class Handle { send(to: string, n: number) {} }"
    lost = [text.partition(" (now")[0] for text in record.breaks(before, facts(changed))]
    assert lost == ["rekindle.Handle.send: accepts 1 argument(s)", "rekindle.Options.key: is optional"]


def test_a_removed_route_or_a_new_required_key_is_a_break():
    document = json.loads((ROOT / "frontends/web/src/api/openapi.json").read_text())
    before = set(openapi.document_facts(document))
    del document["paths"]["/apps"]
    document["components"]["schemas"]["Start"]["required"] = ["id"]
    lost = before - set(openapi.document_facts(document))
    assert {
        "openapi `GET /apps`: may return 200",
        "openapi `POST /apps/{app}/sessions`: requires at most 0 key(s)",
    } <= lost


def test_the_version_names_the_commit_if_there_is_one():
    with scratch(BINARY) as cluster:
        version = re.fullmatch(r"rekindle \d+\.\d+\.\d+\S*(?: \((.+)\))?\n", cluster.run("--version").stdout)
    assert version
    if (ROOT / ".git").exists() and "REKINDLE_COMMIT" not in os.environ:
        readable = subprocess.run("git rev-parse HEAD", shell=True, cwd=ROOT, capture_output=True, check=False)
        assert bool(re.fullmatch("[0-9a-f]{12,}", version[1] or "")) == (readable.returncode == 0)
