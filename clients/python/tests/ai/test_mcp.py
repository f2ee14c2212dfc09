"""`rekindle mcp` with the official client."""

import asyncio
import contextlib
import json
import re
import subprocess
from datetime import date, datetime, time
from pathlib import Path

import httpx2
import pytest
from mcp import Client, StdioServerParameters, types
from mcp.client.streamable_http import streamable_http_client

import rekindle
from rekindle.mcp.role import RoleSubject
from rekindle.mcp.tools import payload_of
from rekindle.schemas import json_schema
from tools.cluster import TIMEOUT, Cluster, binary, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("mcp"), nodes=1, secure=True) as running:
        running.deploy(Path(__file__).parent / "apps/desk.py")
        files = {"secret_file": running.directory / "tls/secret", "tls_dir": running.directory / "tls/client"}
        with running.client(**files) as running.admin:
            yield running


def stdio(cluster, *arguments, **options):
    server = StdioServerParameters(command=str(binary()), args=["mcp", *arguments], env=cluster.environment)
    return Client(server, **options)


async def names(client):
    return {tool.name for tool in (await client.list_tools()).tools}


async def call(client, name, arguments=None):
    result = await client.call_tool(name, arguments)
    assert not result.is_error, result.content
    return json.loads(result.content[0].text)


async def refusal(client, name, arguments=None):
    result = await client.call_tool(name, arguments)
    assert result.is_error
    return result.content[0].text


def answer(shown, amount):
    """The arguments with which a model answers the question in this text."""
    return {"payload": amount, "question_id": re.search(r"\bq[0-9a-f]{10}\b", shown)[0]}


def test_the_tools_of_a_role_change_with_the_state(cluster):
    handle = cluster.admin.start("desk.refunds", id="desk-1")

    async def play():
        async with stdio(cluster, "--session", "desk-1", "--role", "clerk") as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert tools.keys() == {"check", "close"}
            assert tools["check"].input_schema["properties"] == {"id": {"type": "integer"}}
            assert '"allowed": ["check", "close"]' in await refusal(client, "refund", {"payload": 1})
            assert "$.id: 'x' is not of type 'integer'" in await refusal(client, "check", {"id": "x"})
            async with client.listen(tools_list_changed=True) as changes:
                reply = await call(client, "check", {"id": 4})
                await anext(aiter(changes))
            assert reply["received"] == {"from": "desk", "label": "price", "payload": 40}
            assert await names(client) == {"refund", "drop"}
            arguments = answer(reply["question_id"], 40)
            outcomes = await asyncio.gather(*(client.call_tool("refund", arguments) for _ in range(2)))
            assert sorted(outcome.is_error for outcome in outcomes) == [False, True]
            assert await names(client) == {"check", "close"}
            await call(client, "close")
            assert await names(client) == set()

    asyncio.run(asyncio.wait_for(play(), TIMEOUT))
    assert handle.result(TIMEOUT) == [40]


def test_an_older_client_is_notified_and_cannot_answer_a_question_that_it_has_not_seen(cluster):
    handle = cluster.admin.start("desk.refunds", id="desk-2")

    async def play():
        changed = asyncio.Event()

        async def notice(message):
            if isinstance(message, types.ToolListChangedNotification):
                changed.set()

        async with stdio(cluster, "--session=desk-2", "--role=clerk", mode="legacy", message_handler=notice) as client:
            await client.list_tools()
            handle.signal("clerk", "check", {"id": 7})
            await changed.wait()
            until(lambda: handle.status().questions)
            # Clients refresh the list without showing it to the model.
            await client.list_tools()
            assert "you have not seen" in (text := await refusal(client, "refund", {"payload": 1})) and "70" in text
            await call(client, "refund", answer(text, 70))
            reply = await call(client, "check", {"id": 8})
            assert "you have not seen" in await refusal(client, "refund", answer(text, 70))
            await call(client, "drop", {"question_id": reply["question_id"]})
            await call(client, "close")

    asyncio.run(asyncio.wait_for(play(), TIMEOUT))
    assert handle.result(TIMEOUT) == [70]


def test_a_parallel_call_does_not_answer_the_question_that_the_first_one_causes(cluster):
    handle = cluster.admin.start("desk.refunds", id="desk-4")

    async def play():
        files = {"secret_file": cluster.directory / "tls/secret", "tls_dir": cluster.directory / "tls/client"}
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT, **files) as client:
            clerk = RoleSubject(client, handle.id, "clerk")
            await clerk.tools()
            calls = clerk.call("check", {"id": 4}), clerk.call("refund", {"payload": 1})
            checked, refused = await asyncio.gather(*calls, return_exceptions=True)
            assert checked["sent"] == "check" and isinstance(refused, rekindle.StaleQuestion | rekindle.InvalidRequest)
            await asyncio.to_thread(until, lambda: handle.status().questions)
            tool, _ = await clerk.tools()
            assert "question_id" in tool.input_schema["required"]
            with pytest.raises(rekindle.InvalidRequest, match="there is no argument `amount`"):
                await clerk.call("refund", answer(tool.description, 1) | {"amount": 2})

    asyncio.run(asyncio.wait_for(play(), TIMEOUT))
    handle.terminate()


@contextlib.contextmanager
def http_server(cluster, *arguments):
    command = [binary(), "mcp", *arguments, "--http", "127.0.0.1:0"]
    with subprocess.Popen(command, env=cluster.environment, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield next(line for line in process.stderr if line.startswith("serving MCP at ")).split()[-1]
        finally:
            process.kill()


@contextlib.asynccontextmanager
async def over_http(url, token):
    async with httpx2.AsyncClient(headers={"authorization": f"Bearer {token}"}, timeout=TIMEOUT) as http:
        async with Client(streamable_http_client(url, http_client=http)) as client:
            yield client


def test_workflows_are_tools_over_http_and_each_request_acts_with_its_own_token(cluster):
    def token(name, *flags):
        cluster.cli("cluster", "token", "create", name, f"{name}.token", *flags)
        return (cluster.directory / f"{name}.token").read_text().strip()

    operator = token("operator", "--permission", "operate", "--sessions", "desk")
    reader = token("reader", "--permission", "read")

    async def play(url):
        async with over_http(url, operator) as client:
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            assert tools.keys() == {"double", "refunds", "wait_for_session"}
            assert tools["double"].description == "Doubles a number."
            reply = await call(client, "double", {"payload": 21})
            assert (
                reply["result"] == 42 and await call(client, "wait_for_session", {"session": reply["session"]}) == reply
            )
            assert "is not of type 'integer'" in await refusal(client, "double", {"payload": "x"})
            assert "the number is negative" in await refusal(client, "double", {"payload": -1})
        async with over_http(url, reader) as client:
            assert "reader" in await refusal(client, "double", {"payload": 1})

    with http_server(cluster, "--app", "desk") as url:
        # The server's own environment has the cluster's secret.
        assert httpx2.post(url, json={}).status_code == 401
        assert httpx2.post(url, json={}, headers={"authorization": "Bearer wrong"}).status_code == 401
        asyncio.run(asyncio.wait_for(play(url), TIMEOUT))


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--session", "desk-3", "--role", "desk"], "no external role `desk`; it has: `clerk`"),
        (["--app", "desk", "--http", "0.0.0.0:0"], "would send tokens without TLS"),
    ],
)
def test_a_server_that_cannot_work_does_not_start(cluster, arguments, message):
    cluster.admin.start("desk.refunds", id="desk-3")
    process = subprocess.run([binary(), "mcp", *arguments], env=cluster.environment, capture_output=True, text=True)
    assert process.returncode == 1 and message in process.stderr


@pytest.mark.parametrize(
    ("cls", "valid", "invalid"),
    [(date, "2026-02-28", "2026-02-30"), (datetime, "2026-02-28T10:00:00", "tomorrow"), (time, "10:00:00Z", "25:00:00")],
)
def test_an_invalid_date_is_a_tool_error(cls, valid, invalid):
    schema = json_schema(list[cls | None])
    assert payload_of("book", schema, {"payload": [valid, None]}) == [valid, None]
    with pytest.raises(rekindle.InvalidRequest, match=f"had no effect.*{invalid}"):
        payload_of("book", schema, {"payload": [invalid]})
