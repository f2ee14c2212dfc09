"""The HTTP API, on a cluster with a secret."""

import base64
import json

import httpx
import pytest
from helpers.shop import Shop, write_app

from tools.cluster import TIMEOUT, cli, until

WAIT = {"wait_ms": TIMEOUT * 1000}


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    secret = tmp_path_factory.mktemp("secret") / "secret"
    cli("cluster", "secret", secret)
    with Shop(write_app(tmp_path_factory.mktemp("app")), REKINDLE_SECRET_FILE=str(secret)) as running:
        yield running


@pytest.fixture(scope="module")
def tokens(dev, tmp_path_factory):
    directory = tmp_path_factory.mktemp("tokens")
    for permission in ("read", "operate"):
        dev.cli("cluster", "token", "create", permission, directory / permission, "--permission", permission)
    return {file.name: {"Authorization": f"Bearer {file.read_text().strip()}"} for file in directory.iterdir()}


def connect(dev, headers):
    return httpx.Client(base_url=f"{dev.web}/api/v1", headers=headers, timeout=2 * TIMEOUT, trust_env=False)


@pytest.fixture
def api(dev, tokens):
    with connect(dev, tokens["operate"]) as client:
        yield client


def start(api, id, order, params=None, **keys):
    return api.post("/apps/shop/sessions", json={"id": id, "input": order, **keys}, params=params)


def events(response):
    """Yields each server-sent event as (name, id, data)."""
    assert response.headers["content-type"] == "text/event-stream"
    assert response.headers["x-accel-buffering"] == "no"
    fields = {}
    for line in response.iter_lines():
        name, _, value = line.partition(": ")
        if line:
            fields[name] = value
        elif "event" in fields:
            yield fields["event"], fields.get("id"), json.loads(fields["data"])
            fields = {}


def error(response):
    return response.status_code, response.json()["code"]


def test_a_start_is_idempotent_and_can_wait(api):
    first = start(api, "Order/1 é", {"price": 10**30}, labels={"kind": "a=b"})
    assert (first.status_code, first.json()) == (201, {"id": "Order/1 é", "app": "shop", "created": True})
    assert start(api, "Order/1 é", {"price": 10**30}).status_code == 200
    assert start(api, "Order/1 é", {}).status_code == 409
    again = start(api, "Order/1 é", {}, WAIT, reuse="existing")
    session = again.json()
    assert (again.status_code, session["created"], session["status"]) == (200, False, "completed")
    assert (session["input"], session["result"]["version"]) == ({"price": 10**30}, 1)
    assert api.get("/sessions/Order%2F1%20%C3%A9").json()["result"] == session["result"]
    page = api.get("/sessions", params={"app": "shop", "status": "completed,failed", "label": "kind=a=b"}).json()
    assert ([row["id"] for row in page["sessions"]], page["next_page_token"]) == (["Order/1 é"], None)


def test_binary_payloads_are_base64(api):
    data = base64.b64encode(b"\x00\xff\x01").decode()
    session = start(api, "binary", data, WAIT, input_content_type="application/octet-stream").json()
    assert (session["input"], session["result_content_type"]) == (data, "application/octet-stream")
    assert base64.b64decode(session["result"]) == b"\x01\xff\x00"


def test_an_idempotency_key_is_not_spent_on_a_session_that_has_not_started(api):
    def approve():
        answer = {"role": "manager", "label": "approve", "payload": "fine"}
        return api.post("/sessions/late/signal", json=answer, headers={"Idempotency-Key": "event-1"})

    assert approve().status_code == 404
    start(api, "late", {"review": True})
    assert approve().status_code == 204
    until(lambda: api.get("/sessions/late").json()["status"] == "completed")
    assert approve().status_code == 204


def test_signals_and_events(api):
    assert start(api, "review", {"review": True}, {"wait_ms": 10}).status_code == 202
    (question,) = until(lambda: api.get("/sessions/review").json()["questions"])
    answer = {"role": "manager", "label": "approve", "payload": "fine", "question": question["number"]}
    stale = {**answer, "question": question["number"] + 1}
    assert error(api.post("/sessions/review/signal", json=stale)) == (409, "STALE_QUESTION")
    with (
        api.stream("GET", "/sessions/review/outputs") as outputs,
        api.stream("GET", "/sessions/review/result", headers={"Accept": "text/event-stream"}) as result,
    ):
        live = events(outputs)
        assert next(live) == ("output", "1", {"number": 1, "payload": {"part": 1}})
        for _ in range(2):
            sent = api.post("/sessions/review/signal", json=answer, headers={"Idempotency-Key": "k"})
            assert sent.status_code == 204
        assert [(name, id) for name, id, _ in live] == [("output", "2"), ("end", None)]
        (name, _, session), end = events(result)
        assert (name, session["result"]["note"], end[0]) == ("result", "fine", "end")
    assert error(api.post("/sessions/review/signal", json=answer)) == (409, "SESSION_ENDED")

    resumed = api.get("/sessions/review/outputs", headers={"Last-Event-ID": "1"})
    assert [id for _, id, _ in events(resumed)] == ["2", None]
    assert next(events(api.get("/sessions/review/stream")))[2]["payload"] == "token"
    assert next(events(api.get("/sessions/review/logs")))[2]["text"] == "ordering nothing"


def test_actions(api):
    start(api, "controlled", {"review": True})
    assert error(api.delete("/sessions/controlled")) == (409, "SESSION_LIVES")
    assert error(api.post("/sessions/controlled/resume")) == (409, "NOT_PAUSED")
    assert api.post("/sessions/controlled/pause", json={"reason": "on hold"}).status_code == 204
    paused = api.get("/sessions/controlled/result", params={**WAIT, "or_paused": True})
    assert (paused.status_code, paused.json()["status"]) == (202, "paused") and "on hold" in paused.json()["reason"]
    for action in ("upgrade", "resume", "cancel"):
        assert api.post(f"/sessions/controlled/{action}").status_code == 204
    assert api.get("/sessions/controlled/result", params=WAIT).json()["status"] == "cancelled"
    assert api.delete("/sessions/controlled").status_code == 204
    assert error(api.get("/sessions/controlled")) == (404, "UNKNOWN_SESSION")


@pytest.mark.parametrize(
    ("request_line", "body", "expected"),
    [
        ("POST /apps/none/sessions", "{}", (404, "UNKNOWN_APP")),
        ("POST /apps/shop/sessions", "{", (400, "INVALID")),
        ("POST /apps/shop/sessions", "[]", (400, "INVALID")),
        ("POST /apps/shop/sessions", '{"inptu": 1}', (400, "INVALID")),
        ("POST /apps/shop/sessions", '{"id": ""}', (400, "INVALID")),
        ("POST /apps/shop/sessions", '{"input": "?", "input_content_type": "image/png"}', (400, "INVALID")),
        ("POST /apps/shop/sessions?wait_ms=soon", "", (400, "INVALID")),
        ("GET /sessions?status=done", "", (400, "INVALID")),
        ("GET /sessions/%FF", "", (400, "INVALID")),
        ("GET /sessions/none/outputs", "", (404, "UNKNOWN_SESSION")),
        ("GET /sessions/none/result", "", (404, "UNKNOWN_SESSION")),
        ("POST /sessions/none/explode", "", (404, "UNKNOWN_ROUTE")),
        ("GET /nothing", "", (404, "UNKNOWN_ROUTE")),
        ("PUT /apps", "", (405, "METHOD_NOT_ALLOWED")),
    ],
)
def test_bad_requests_get_a_code(api, request_line, body, expected):
    assert error(api.request(*request_line.split(), content=body)) == expected


def test_an_oversized_input_in_a_permitted_body_names_its_limit(api):
    response = api.post("/apps/shop/sessions", content=iter([b'{"input": "', *[b"x" * (1 << 20)] * 273, b'"}']))
    assert error(response) == (413, "LIMIT") and "256 MiB" in response.json()["error"]


def test_an_oversized_input_names_its_limit(api):
    response = api.post("/apps/shop/sessions", content=(bytes(1 << 20) for _ in range(345)))
    assert error(response) == (413, "LIMIT") and "256 MiB" in response.json()["error"]


def test_a_full_queue_says_when_to_retry(dev, api, tmp_path):
    file = write_app(tmp_path, "narrow")
    file.write_text(file.read_text().replace("max_restarts=1", "max_concurrent=1, max_queued=1"))
    dev.cli("deploy", file)
    first = api.post("/apps/narrow/sessions", json={"input": {"review": True}}).json()["id"]
    until(lambda: api.get(f"/sessions/{first}").json()["status"] != "queued")
    responses = [api.post("/apps/narrow/sessions", json={"input": {"review": True}}) for _ in range(2)]
    assert error(responses[-1]) == (429, "QUEUE_FULL") and responses[-1].headers["Retry-After"] == "1"
    assert api.delete("/apps/narrow").status_code == 204
    assert {app["name"]: app["deleted"] for app in api.get("/apps").json()["apps"]} == {"narrow": True, "shop": False}


def test_each_request_has_its_own_permissions(dev, api, tokens):
    assert api.get("/apps").status_code == 200
    with connect(dev, {}) as anonymous:
        for path in ("/apps", "/sessions", "/sessions/x", "/sessions/x/result", "/sessions/x/logs"):
            assert error(anonymous.get(path)) == (401, "UNAUTHENTICATED")
        assert error(anonymous.get("/apps", headers={"Authorization": "Bearer x"})) == (401, "UNAUTHENTICATED")
    assert api.get("/sessions", headers=tokens["read"]).status_code == 200
    assert error(api.post("/apps/shop/sessions", headers=tokens["read"])) == (403, "FORBIDDEN")
    assert error(api.post("/apps/shop/sessions", headers={"Sec-Fetch-Site": "cross-site"})) == (403, "FORBIDDEN")


def test_an_admin_erases_by_label(dev, api, tmp_path):
    dev.cli("cluster", "token", "create", "eraser", tmp_path / "token", "--permission", "admin")
    start(api, "forgotten", {}, labels={"tenant": "ada"}, delay_ms=3_600_000)
    selection = {"labels": {"tenant": "ada"}, "terminate": True}
    assert error(api.post("/erasures", json=selection)) == (403, "FORBIDDEN")
    with connect(dev, {"Authorization": f"Bearer {(tmp_path / 'token').read_text().strip()}"}) as admin:
        for body in ({}, {"labels": {}}, {"label": {"tenant": "ada"}}, {"labels": {"tenant": None}}):
            assert error(admin.post("/erasures", json=body)) == (400, "INVALID")
        assert error(admin.post("/erasures?dry_run=true", json=selection)) == (400, "INVALID")
        assert error(admin.post("/erasures", json={"labels": {"tenant": "ada"}})) == (409, "SESSION_LIVES")
        plan = admin.post("/erasures", json=selection | {"dry_run": True}).json()
        assert api.get("/sessions/forgotten").json()["status"] == "delayed"
        response = admin.post("/erasures", json=selection, params=WAIT)
    receipt = response.json()
    assert response.status_code == 200 and receipt["confirmed"] and receipt["sessions"] == plan["sessions"]
    assert set(receipt) == set(api.get("/openapi.json").json()["components"]["schemas"]["Erasure"]["required"])
    assert error(api.get("/sessions/forgotten")) == (409, "SESSION_ERASED")
    (tmp_path / "receipt").write_text(response.text)
    assert dev.json("session", "erase", "--from", tmp_path / "receipt")["sessions"] == receipt["sessions"]


def test_a_schedule_is_set_read_and_deleted(api: httpx.Client) -> None:
    path = "/apps/shop/schedules/ada"
    body = {"cron": "0 0 29 2 *", "input": {}, "labels": {"tenant": "ada"}, "max_late_ms": 60_000}
    for change in ({"cron": "often"}, {"timezone": "Mars"}, {"overlap": "never"}, {"max_late": 1}, {"max_late_ms": 0}):
        assert error(api.put(path, json=body | change)) == (400, "INVALID")
    assert error(api.get(path)) == (404, "UNKNOWN_SCHEDULE")
    assert [api.put(path, json=body).status_code for _ in range(2)] == [201, 200]
    schedule = api.get(path).json()
    assert schedule.items() >= body.items()
    assert set(schedule) == set(api.get("/openapi.json").json()["components"]["schemas"]["Schedule"]["required"])
    assert api.get("/apps/shop/schedules?label=tenant=ada").json() == {"schedules": [schedule], "next_page_token": None}
    assert api.delete(path).status_code == 204
    assert error(api.delete(path)) == (404, "UNKNOWN_SCHEDULE")


def test_the_openapi_document_matches_the_server(api):
    document = api.get("/openapi.json").json()
    assert document["openapi"].startswith("3.1")
    for path, operations in document["paths"].items():
        for method in operations:
            url = path.format(app="none", id="none", token="none", schedule="none", limit="none", action="pause")
            response = api.request(method, url)
            refusals = ("UNKNOWN_APP", "UNKNOWN_SESSION", "UNKNOWN_CALLBACK", "INVALID")
            refusals = ("FORBIDDEN",) if path == "/erasures" else refusals
            assert response.is_success or error(response)[1] in refusals, path
    schemas = document["components"]["schemas"]
    table = api.get("/apps/shop/recovery-table").json()
    assert set(table) == set(schemas["RecoveryTable"]["required"])
    assert set(table["rows"][0]) == set(schemas["RecoveryRow"]["required"])
    start(api, "documented", {}, WAIT)
    session = api.get("/sessions/documented").json()
    assert set(session) == {*schemas["Summary"]["required"], *schemas["Session"]["allOf"][1]["required"]}
    assert set(session["steps"][0]) == set(schemas["Step"]["required"])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_body_may_have_a_byte_order_mark(api: httpx.Client, encoding: str) -> None:
    body = json.dumps({"id": f"Zoë-{encoding}", "delay_ms": 3_600_000}, ensure_ascii=False)
    assert api.post("/apps/shop/sessions", content=body.encode(encoding)).is_success
    assert api.get(f"/sessions/Zoë-{encoding}").is_success
    refused = api.post("/apps/shop/sessions", content=body.encode("cp1252"))
    assert error(refused) == (400, "INVALID") and "save it as UTF-8" in refused.text
