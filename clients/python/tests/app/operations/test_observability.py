"""The timeline, the protocol graph, traces and metrics of one order that meets a retry and a crash."""

import json
import re
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from helpers import APPS
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor

import rekindle
from tools.cluster import ROOT, TIMEOUT, Cluster, Dev, until

pytestmark = pytest.mark.slow

DASHBOARD = ROOT / "docker" / "grafana" / "dashboards" / "apps.json"
CUSTOMER = "<b>\x1b[2Jada"


class Receiver(BaseHTTPRequestHandler):
    """An OTLP collector."""

    def do_POST(self):
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.spans += [span for it in request.resource_spans for scope in it.scope_spans for span in scope.spans]
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def collector():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.spans, server.url = [], f"http://127.0.0.1:{server.server_port}/v1/traces"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), nodes=1)
    cluster.environment |= {"RECEIVER": collector.url, "NO_PROXY": "127.0.0.1"}
    with cluster:
        for app in ("order.py", "label.py"):
            cluster.deploy(APPS / "observed" / app)
        yield cluster


def timeline(cluster, id):
    return cluster.json("session", "show", id, "--steps")["timeline"]


@pytest.fixture(scope="module")
def waiting(cluster, collector):
    """Starts the order from a traced request and lets it fail. Returns what was shown while it waited."""
    provider, api = TracerProvider(), FastAPI()
    provider.add_span_processor(SimpleSpanProcessor(OTLPSpanExporter(collector.url)))
    FastAPIInstrumentor.instrument_app(api, tracer_provider=provider, exclude_spans=["receive", "send"])
    with cluster.client() as client:

        @api.post("/orders")
        def create() -> str:
            return client.start("order", {"customer": CUSTOMER}, id="o").id

        handle = client.session(TestClient(api).post("/orders").json())
        until(lambda: (status := handle.status()).questions and status.status == "waiting")
        shown = timeline(cluster, "o"), cluster.metrics(1), cluster.json("app", "list")
        cluster.cli("session", "signal", "o", "--role", "manager", "reject", '"too late"')
        until(lambda: handle.status().status == "failed")
    return shown


def test_a_failed_order_keeps_its_timeline(cluster, waiting):
    shown = timeline(cluster, "o")
    assert (shown["omitted"], shown["graphs"]) == (0, [])
    assert [(it["kind"], it.get("name"), it.get("outcome")) for it in shown["entries"]] == [
        ("message", "charge", None),
        ("step", "charge", "succeeded"),
        ("step", "book", "succeeded"),
        ("recovery", None, None),
        ("message", "paid", None),
        ("timer", "sleep", "fired"),
        ("child", "label", "succeeded"),
        ("message", "review", None),
        ("signal", "reject", None),
        ("message", "reject", None),
        ("step", "ship", "failed"),
    ]
    order, charge, book, recovery, _, timer, child, _, signal, _, ship = shown["entries"]
    assert (order["role"], order["to"], json.loads(order["payload"])) == ("shop", ["bank"], {"customer": CUSTOMER})
    assert (charge["arguments"], charge["result"]) == (f"{json.dumps(CUSTOMER)}, amount=5", "Receipt(amount=5)")
    attempts = [(it["number"], it["outcome"], it["error"]) for it in charge["attempts"]]
    assert attempts == [(1, "failed", "ConnectionError: the line is down"), (2, "succeeded", None)]
    assert charge["duration_ms"] >= sum(it["duration_ms"] for it in charge["attempts"])
    assert (book["arguments"], book["result"]) == ("True", '"found"')
    assert [it["outcome"] for it in book["attempts"]] == ["interrupted", "succeeded"]
    assert recovery["restarted"] == ["bank"]
    assert (timer["due_ms"] - timer["time_ms"], signal["payload"]) == (10, '"too late"')
    assert (child["session"], child["result"]) == ("o:shop:label", str(len(CUSTOMER)))
    assert f"no address for {CUSTOMER}" in ship["error"]

    text = cluster.cli("session", "show", "o", "--steps").stdout
    assert re.search(r"bank +step +charge +succeeded \(attempt 2\) +\d.*\n +arguments: .*amount=5\n +attempt 1: ", text)
    assert "\x1b" not in text


def test_an_app_can_keep_its_arguments_out(cluster, waiting):
    step, message = timeline(cluster, "o:shop:label")["entries"]
    assert (step["arguments"], step["result"], message["payload"]) == (None, str(len(CUSTOMER)), None)


def test_the_graph_shows_where_each_role_is(waiting):
    graphs = {graph["role"]: graph for graph in waiting[0]["graphs"]}
    places = {role: (place["next"], place["sends"]) for role, graph in graphs.items() for place in graph["places"]}
    assert places == {
        "shop": (["receive approve from manager", "receive reject from manager"], []),
        "bank": ([], []),
        "manager": (["send approve to shop", "send reject to shop"], ["approve", "reject"]),
    }
    here = graphs["shop"]["places"][0]["state"]
    assert [edge["text"] for edge in graphs["shop"]["edges"] if edge["to"] == here] == ["send review to manager"]


def test_a_signal_to_a_role_with_code_is_not_shown_as_its_message(cluster):
    text = "global protocol Relay(role desk, role bank) { approve() from desk to bank; }"
    app, signals = rekindle.App("relay", protocol=rekindle.Protocol(text)), []

    @app.role()
    async def desk(ctx):
        signals.append(await ctx.signal("approve"))
        await ctx.signal("confirm")
        await ctx.send("bank", "approve")

    @app.role()
    async def bank(ctx):
        await ctx.receive("desk")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start("relay")
        handle.send("approve", role="desk")
        until(lambda: signals and any(it["kind"] == "signal" for it in timeline(cluster, handle.id)["entries"]))
        [graph] = [it for it in timeline(cluster, handle.id)["graphs"] if it["role"] == "desk"]
    assert [place["next"] for place in graph["places"]] == [["send approve to bank"]]


def test_an_edge_lists_the_actions_of_parallel_branches(cluster):
    cluster.deploy(APPS / "observed" / "survey.py")
    with cluster.client() as client:
        client.start("survey", id="survey", sizes={"voter": 3})
    graphs = {graph["role"]: graph for graph in timeline(cluster, "survey")["graphs"]}
    assert [edge["parallel"] for edge in graphs["main"]["edges"]] == [["receive vote from voter[1..3]"]]
    assert [edge["parallel"] for edge in graphs["voter"]["edges"]] == [[]]


def test_one_trace_leads_from_the_request_through_a_crash_to_the_childs_step(collector, waiting):
    [request] = [span for span in collector.spans if span.name == "POST /orders"]
    spans = {span.span_id: span for span in collector.spans if span.trace_id == request.trace_id}

    def path(span):
        return f"{path(spans[span.parent_span_id])} > {span.name}" if span.parent_span_id else span.name

    # A role is resumed after each eviction, and their number depends on timing.
    paths = Counter(
        re.sub(r"(role|resume) (shop|main)", r"\2", path(span)).removeprefix("POST /orders > ")
        for span in spans.values()
        if not span.name.startswith("resume ")
    )
    assert paths == {
        "POST /orders": 1,
        "shop": 1,
        "role bank": 1,
        "role bank > step charge": 2,
        "role bank > step charge > POST /charges": 2,
        "role bank > audit": 1,
        "recover bank": 1,
        "recover bank > step book": 1,
        "shop > price": 1,
        "shop > main": 1,
        "shop > main > step print": 1,
        "shop > step ship": 1,
        "shop > fail shop": 1,
    }
    errors = [span.status.message for span in spans.values() if span.name == "step charge"]
    assert errors == ["ConnectionError: the line is down", ""]


def test_the_metrics_of_the_dashboard_follow_the_order(cluster, waiting):
    _, before, apps = waiting
    assert before['rekindle_sessions_unfinished{app="order",status="waiting"}'] == 1
    counts = {app["name"]: app["sessions"] for app in apps["apps"]}
    assert counts["order"] == {"delayed": 0, "queued": 0, "running": 0, "waiting": 1, "paused": 0}
    metrics = cluster.metrics(1)
    expected = {
        'rekindle_sessions_unfinished{app="order",status="waiting"}': 0,
        'rekindle_app_queue_wait_seconds_count{app="order"}': 1,
        'rekindle_app_step_seconds_count{app="order",step="charge"}': 2,
        'rekindle_app_step_failures_total{app="order",step="charge"}': 1,
        'rekindle_app_recoveries_total{app="order"}': 1,
        'rekindle_app_dead_letters_total{app="order"}': 0,
    }
    assert {series: metrics[series] for series in expected} == expected
    assert 0 < before["rekindle_unfinished_bytes"] < metrics["rekindle_unfinished_limit_bytes"]
    # The conformance suite covers the gauges of attached workers.
    assert set(re.findall(r"rekindle_(?!agent_)\w+", DASHBOARD.read_text())) <= {series.split("{")[0] for series in metrics}


def test_the_http_api_passes_the_trace_on_and_serves_the_timeline(collector):
    trace, parent = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
    with (
        Dev(APPS / "observed" / "label.py", RECEIVER=collector.url, NO_PROXY="127.0.0.1") as dev,
        httpx.Client(base_url=f"{dev.web}/api/v1", timeout=2 * TIMEOUT, trust_env=False) as api,
    ):
        for id, traceparent in {"traced": f"00-{trace}-{parent}-01", "malformed": "00-xyz"}.items():
            headers, body = {"traceparent": traceparent, "tracestate": "a=1"}, {"id": id, "input": "ada"}
            started = api.post(f"/apps/label/sessions?wait_ms={TIMEOUT * 1000}", headers=headers, json=body)
            assert started.json()["result"] == 3
        assert api.get("/sessions/traced/timeline").json()["entries"][0]["result"] == "3"
        assert api.get("/sessions/none/timeline").status_code == 404
    role, step = [span for span in collector.spans if span.trace_id.hex() == trace]
    assert (role.parent_span_id.hex(), step.parent_span_id, step.trace_state) == (parent, role.span_id, "a=1")


def test_what_a_rollback_undoes_is_marked(cluster, tmp_path):
    cluster.deploy(APPS / "jobs" / "noisy.py")
    with cluster.client() as client:
        plans = client.start("noisy", {"directory": str(tmp_path)}, id="noisy").result(TIMEOUT)
    entries = timeline(cluster, "noisy")["entries"]
    [recovery] = [it for it in entries if it["kind"] == "recovery"]
    tasks = [it for it in entries if it.get("name") == "task"]
    assert [int(it["payload"]) for it in tasks if "undone_ms" not in it] == plans
    assert {it["undone_ms"] for it in tasks if "undone_ms" in it} == {recovery["time_ms"]}
    undone = [it["result"] for it in entries if it.get("name") == "reserve" and "undone_ms" in it]
    compensations = [it for it in entries if it.get("compensation")]
    assert {it["name"] for it in compensations} == {"compensate reserve"}
    assert [(it["arguments"].split(",")[0], it["outcome"]) for it in compensations] == [
        (plan, "succeeded") for plan in reversed(undone)
    ]
    assert not [it for it in entries if it.get("role") == "auditor" and "undone_ms" in it]
    assert cluster.metrics(1)['rekindle_app_recoveries_total{app="noisy"}'] == 1


def test_the_id_of_a_tool_call_is_no_metric_label(cluster):
    cluster.deploy(APPS / "observed" / "tool_calls.py")
    tools = ["tool.pay", "guardrail.polite", "agent__tool.pay"]
    with cluster.client() as client:
        client.start("tool_calls", ["charge:eu", *(f"{it}:call_{id}" for it in tools for id in "12")]).result(TIMEOUT)
    labels = re.findall(r'app="tool_calls[^"]*",step="(.*?)"', "".join(cluster.metrics(1)))
    assert set(labels) == {"charge:eu", *tools}
