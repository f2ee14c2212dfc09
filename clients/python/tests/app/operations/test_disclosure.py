"""What a read token, another session, a trace and the audit log get to see."""

from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

APP = Path(__file__).parents[1] / "apps/confined/till.py"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("disclosure"), nodes=1, secure=True)
    cluster.environment |= {"TILL_KEY": "sk/hunter2\\ä", "TILL_SPANS": str(cluster.directory / "spans")}
    with cluster:
        cluster.deploy(APP)
        cluster.cli("cluster", "token", "create", "reader", "reader", "--permission", "read")
        cluster.cli("cluster", "token", "create", "other", "other", "--permission", "operate", "--apps", "other")
        del cluster.environment["REKINDLE_SECRET_FILE"]
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.client(secret_file=cluster.directory / "tls/secret", tls_dir=cluster.directory / "tls/client") as client:
        yield client


def test_a_read_token_finds_no_callback_url(cluster, client):
    handle = client.start("till.pay", id="order 1/a")
    [question] = until(lambda: handle.status().questions)
    token = question.payload.rpartition("/")[2]
    [child] = client.list(app="till.echo")
    views = {
        "status": lambda client: client.session(handle.id).status(),
        "published": lambda client: client.session(handle.id).query(),
        "outputs": lambda client: list(client.session(handle.id).outputs(follow=False)),
        "stream": lambda client: next(iter(client.session(handle.id).stream())),
        "logs": lambda client: list(client.session(handle.id).logs()),
        "child": lambda client: client.session(child.id).result(TIMEOUT),
    }
    with cluster.client(token_file=cluster.directory / "reader", tls_dir=cluster.directory / "tls/client") as reader:
        for name, view in views.items():
            assert token in repr(view(client)), name
            assert token[:12] not in (seen := repr(view(reader))) and "*" * 32 in seen, name
    timeline = cluster.cli("session", "show", handle.id, "--steps", "-o", "json", "--token-file", "reader").stdout
    assert token[:12] not in timeline and "*…" in timeline
    export = cluster.cli("session", "snapshot", handle.id, "export", "--token-file", "reader", status=1)
    assert "needs `operate`" in export.stderr


def test_a_crash_shows_a_session_only_its_own_output(client):
    client.start("till.talk", "salary of ada").result(TIMEOUT)
    handle = client.start("till.talk", "fatal")
    until(lambda: handle.status().status == "paused")
    assert "salary" not in repr([handle.status(), *handle.logs()])
    assert "fatal" in handle.status().reason


def test_spans_contain_no_declared_secret(cluster, client):
    with pytest.raises(rekindle.SessionFailed):
        client.start("till.traced").result(TIMEOUT)
    spans = (cluster.directory / "spans").read_text()
    assert "hunter2" not in spans
    assert "rejected *** at /?key=***" in spans and "in call_provider" in spans and "fail traced" in spans


def test_the_audit_log_names_the_app_and_the_outcome(cluster):
    def line(*parts):
        lines = (cluster.directory / "1.log").read_text().splitlines()
        return next((it for it in lines if all(part in it for part in ("rekindle_audit", *parts))), None)

    cluster.cli("deploy", APP, "--token-file", "other", status=1)
    assert 'what="till" outcome="refused" code=PermissionDenied' in until(lambda: line("deploy", "token `other`"))
    assert line("deploy an app", 'what="till" outcome="accepted"')
    cluster.cli("app", "delete", "absent", "--secret-file", "tls/secret", status=1)
    assert 'outcome="refused" code=NotFound' in until(lambda: line("delete an app", "absent"))
