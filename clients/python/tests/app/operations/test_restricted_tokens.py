"""Tokens that cannot read values, and tokens that expire.

The requests come from the definitions of the RPCs and routes, so a new one is covered. Their fields are filled by name, from `Target`.
"""

import contextlib
import itertools
import json
import os
import re
import urllib.error
import urllib.request
from dataclasses import dataclass

import grpc
import pytest
from google.protobuf import descriptor_pool, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from helpers import old_levels
from helpers.markers import APP, DIARY, KINDS, answer, finish, kinds, make_cluster, start

import rekindle
from tools.cluster import ROOT, TIMEOUT, ClusterError, until

WEB = ROOT / "frontends" / "web" / "src"
ONLY_IN_FILES = {"checkpoint", "kept", "limit"}
# Its stream outlasts the sessions.
ENDLESS = {"WatchSessions"}
# These change or remove what the other requests ask about, so they come last.
DESTRUCTIVE = re.compile("resume|cancel|terminate|delete", re.IGNORECASE)


@dataclass
class Target:
    id: str
    is_finished: bool
    link: str = "none"

    def values(self):
        """By the name of a field or parameter."""
        names = {
            "id": self.id,
            "session": self.id,
            "token": self.link,
            "app": "vault",
            "agent": "agent",
            "schedule": "none",
            "limit": "none",
        }
        steps = {
            "role": "clerk",
            "step": "measure",
            "name": "other",
            "label": "other",
            "reason": "testing",
            "request_id": os.urandom(16),
        }
        flags = dict.fromkeys(("dry_run", "force", "or_paused", "details", "apps", "values"), True)
        return {
            **names,
            **steps,
            **flags,
            "wait_ms": 1,
            "after": 0,
            "events": 100,
            "action": "pause",
            "duty": "uncordon",
        }


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    cluster = make_cluster(tmp_path_factory.mktemp("tokens") / "cluster", secure=True)
    cluster.web = cluster.ports.reserve()
    cluster.node_flags = ["--web", cluster.web]
    with cluster:
        cluster.deploy(APP)
        for name, *flags in (("full", "operate"), ("reader", "read"), ("blind", "operate", "--no-values")):
            cluster.cli("cluster", "token", "create", name, name, "--permission", *flags)
        del cluster.environment["REKINDLE_SECRET_FILE"]
        yield cluster


def client_with(cluster, token):
    return cluster.client(token_file=cluster.directory / token, tls_dir=cluster.directory / "tls/client")


@pytest.fixture(scope="module")
def channel(guarded):
    pems = [(guarded.directory / "tls/client" / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem")]
    with grpc.secure_channel(
        guarded.endpoints[0], grpc.ssl_channel_credentials(*pems), [("grpc.enable_http_proxy", 0)]
    ) as channel:
        yield channel


def fill(message, values):
    for field in message.DESCRIPTOR.fields:
        with contextlib.suppress(KeyError, TypeError, AttributeError):
            if field.message_type:
                fill(getattr(message, field.name), values)
            elif not field.enum_type:
                setattr(message, field.name, values[field.name])
    return message


def rpcs(channel, target):
    """Yields a name and a function for each RPC, and for each value of an enum in its request."""
    pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
    definitions = "".join(file.read_text() for file in sorted((ROOT / "proto/proto/rekindle/v1").glob("*.proto")))
    for service in re.findall(r"^service (\w+)", definitions, re.MULTILINE):
        for method in pool.FindServiceByName(f"rekindle.v1.{service}").methods:
            enums = [field for field in method.input_type.fields if field.enum_type and not field.is_repeated]
            for choice in [{}, *({field.name: value.name} for field in enums for value in field.enum_type.values[1:])]:
                request = fill(message_factory.GetMessageClass(method.input_type)(**choice), target.values())

                def call(token, path=f"/rekindle.v1.{service}/{method.name}", request=request, name=method.name):
                    requests, metadata = iter([request.SerializeToString()]), [("authorization", f"Bearer {token}")]
                    replies, seen = channel.stream_stream(path)(requests, TIMEOUT, metadata), []
                    try:
                        seen += itertools.islice(
                            filter(None, replies), None if target.is_finished and name not in ENDLESS else 1
                        )
                    except grpc.RpcError as error:
                        assert error.code() != grpc.StatusCode.DEADLINE_EXCEEDED, path
                        seen.append(repr((error.details(), error.trailing_metadata())).encode())
                    replies.cancel()
                    return b"".join(seen)

                yield f"{service}.{method.name} {' '.join(choice.values())}", call


def routes(address, target):
    """Yields a name and a function for each operation of the OpenAPI document, and for each route of the API and the web UI."""
    document, values = json.loads((WEB / "api/openapi.json").read_text()), target.values()
    bodies = {}
    for file, prefix in (("api.rs", "/api/v1"), ("routes.rs", "/api")):
        for path, handlers in re.findall(r'\.route\(\s*"(.*?)",(.*)', (WEB / file).read_text()):
            bodies |= {
                (method, prefix + path): {} for method in re.findall(r"\b(get|post|put|patch|delete)\(", handlers)
            }
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
            schema = document["components"]["schemas"].get(schema.get("$ref", "").rpartition("/")[2], schema)
            # In the body of a rewind, `id` would name a fork.
            names = (values.keys() & schema.get("properties", {})) - (
                {"id"} if path.endswith(("rewind", "repair")) else set()
            )
            bodies[method, f"/api/v1{path}"] = {name: values[name] for name in names}
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for (method, path), body in bodies.items():
        query = (
            f"?id={target.id}&values=true"
            if not path.startswith("/api/v1")
            else "?or_paused=true" * path.endswith("/result")
        )
        url = f"http://{address}{path.format(**{'limit': 'none', **values})}{query}"

        def call(token, method=method, url=url, body=body):
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            data = None if method in ("get", "delete") else json.dumps(body).encode()
            try:
                reply = direct.open(urllib.request.Request(url, data, headers, method=method.upper()), timeout=TIMEOUT)
            except urllib.error.HTTPError as error:
                reply = error
            with reply:
                is_open = not target.is_finished and reply.headers.get_content_type() == "text/event-stream"
                return str(reply.headers).encode() + (b"" if is_open else reply.read())

        yield f"{method} {path}", call


def test_no_reply_to_a_token_without_values_has_a_marker(guarded, channel):
    with client_with(guarded, "full") as full:
        finish(start(full, "ada", "finished"), "ada")
        paused = start(full, "ada", "paused")
        link = paused.query("clerk")[1].rpartition("/")[2]
        paused.pause()
        until(lambda: paused.status().status == "paused")
    guarded.cli("session", "start", DIARY, "--session", "diary", "--token-file", "full")
    until(lambda: "<diary of ada>" in guarded.run("session", "logs", "diary", "--token-file", "full").stdout)
    targets = [Target("finished", True), Target("paused", False, link), Target("diary", False)]
    calls = [call for target in targets for call in (*rpcs(channel, target), *routes(guarded.web, target))]
    calls.sort(key=lambda call: bool(DESTRUCTIVE.search(call[0])))

    def replies(token):
        text = (guarded.directory / token).read_text().strip()
        return [(name, call(text)) for name, call in calls]

    # The same requests do reach the values, which shows that they are well-formed.
    assert set().union(*(kinds(reply, "ada") for _, reply in replies("reader"))) == KINDS - ONLY_IN_FILES | {"diary"}
    seen = replies("blind")
    assert not [(name, kinds(reply, "ada")) for name, reply in seen if kinds(reply, "ada") or link.encode() in reply]
    assert any(b"[hidden]" in reply and b"inflate" in reply for _, reply in seen)


def test_a_token_without_values_operates_a_session(guarded):
    with client_with(guarded, "full") as full, client_with(guarded, "blind") as blind:
        start(full, "bob", "first")
        handle = blind.session("first")
        handle.pause()
        handle.resume()
        answer(handle, "bob")
        full.session("first").result(TIMEOUT)
        with pytest.raises(rekindle.Forbidden):
            handle.result(TIMEOUT)
        [child] = blind.list(labels={"parent": "first"})
        assert child.labels == {"parent": "first", "person": "[hidden]"}
        labels = dict.fromkeys(("parent", "forked_from", "schedule", "restored_from", "erased"), "<label of bob>")
        full.start("vault", "child", id="labelled", labels=labels)
        assert blind.session("labelled").status().labels == dict.fromkeys(labels, "[hidden]")
        assert not list(blind.list(labels={"parent": "<label of bob>"}))
        with pytest.raises(rekindle.Forbidden):
            list(blind.list(labels={"person": "<label of bob>"}))
    shown = guarded.cli("session", "show", "first", "--steps", "--token-file", "blind").stdout
    assert "[hidden]" in shown and "inflate" in shown and not kinds(shown.encode(), "bob")
    with pytest.raises(ClusterError, match="cannot read values"):
        guarded.cli("deploy", APP, "--token-file", "blind")


def test_a_token_without_values_waits_for_a_session_that_returns_nothing(guarded):
    app = rekindle.App("chores")

    @app.workflow
    async def sweep(ctx, room: str):
        pass

    credentials = {"secret_file": guarded.directory / "tls/secret", "tls_dir": guarded.directory / "tls/client"}
    with app.serve(endpoints=guarded.endpoints, **credentials), client_with(guarded, "blind") as blind:
        handle = blind.start(sweep, "hall")
        assert handle.result(TIMEOUT) is None
    assert "[hidden]" not in guarded.cli("session", "result", handle.id, "--token-file", "blind").stdout


def test_a_token_without_values_finds_a_fork_from_before_level_11(tmp_path):
    cluster = make_cluster(tmp_path / "cluster", secure=True, snapshot=old_levels.unpack_backup(tmp_path))
    with cluster:
        cluster.cli("cluster", "token", "create", "blind", "blind", "--permission", "read", "--no-values")
        del cluster.environment["REKINDLE_SECRET_FILE"]
        with client_with(cluster, "blind") as blind:
            assert [it.id for it in blind.list(labels={"forked_from": "order"})] == ["retry"]
            assert not list(blind.list(labels={"forked_from": "secret"}))


def test_a_token_expires(guarded):
    for name, time in (("brief", "1ms"), ("long", "1h")):
        flags = ["--permission", "read", "--expires-in", time, "--secret-file", "tls/secret"]
        guarded.cli("cluster", "token", "create", name, name, *flags)
    until(lambda: "has expired" in guarded.run("session", "list", "--token-file", "brief").stderr)
    guarded.cli("session", "list", "--token-file", "long")
