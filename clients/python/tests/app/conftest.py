import contextlib

import pytest

import rekindle
from tools.cluster import Cluster


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    """One for each file, because an app that one file deploys could not be served by another."""
    directory = tmp_path_factory.mktemp("shared")
    with Cluster(directory, nodes=1, blobs=directory / "blobs") as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    """The cluster of the tests that neither kill nor configure one. A test's sessions end with it."""
    yield shared_cluster
    with shared_cluster.client() as client:
        for session in [session for session in client.list() if not session.finished]:
            with contextlib.suppress(rekindle.SessionEnded):
                client.session(session.id).terminate()


@pytest.fixture
def client(cluster):
    with cluster.client() as client:
        yield client


@pytest.fixture
def make_app(tmp_path):
    """Returns a function that creates an app from the body of a protocol between the roles `a` and `b`."""

    def make(body="go() from a to b;", roles="ab", **settings):
        path = tmp_path / "test.scr"
        path.write_text(f"global protocol Test({', '.join(f'role {role}' for role in roles)}) {{ {body} }}")
        return rekindle.App("test", protocol=path, **settings)

    return make


@pytest.fixture
def solo(make_app):
    """Returns a function that makes an app of one function, for tests that need no messages."""

    def make(function, checkpoint_every=None, **settings):
        app = make_app(**settings)

        @app.role("a", checkpoint_every=checkpoint_every)
        async def a(ctx):
            result = await function(ctx)
            await ctx.send("b", "go")
            return result

        app.external("b")
        return app

    return make
