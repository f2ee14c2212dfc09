import os

import pytest

import rekindle


@pytest.fixture(autouse=True)
def no_ambient_cluster(monkeypatch):
    """Keeps the tests away from a cluster that the developer's shell points to."""
    for name in list(os.environ):
        if name.startswith("REKINDLE_"):
            monkeypatch.delenv(name)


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
