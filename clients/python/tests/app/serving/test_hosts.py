"""Workers and clients under Django, gevent and servers that fork."""

import subprocess
import sys
import textwrap
import threading

import pytest

from rekindle.worker.transport import threads
from tools.cluster import TIMEOUT, environment, until
from tools.cluster.postgres import Postgres

PATCH = "from gevent import monkey; monkey.patch_all()\n"
APP = """
import os, sys, time, rekindle
app = rekindle.App("hosted", max_restarts=0)

@app.workflow
async def echo(ctx):
    return await ctx.signal("value")
"""


@pytest.fixture
def run(cluster, tmp_path):
    def run(*parts):
        (tmp_path / "host.py").write_text("".join(map(textwrap.dedent, parts)))
        variables = environment(REKINDLE_ENDPOINTS=",".join(cluster.endpoints))
        return subprocess.run([sys.executable, tmp_path / "host.py"], env=variables, capture_output=True, text=True, timeout=TIMEOUT)

    return run


def test_the_threads_of_a_burst_end_although_steps_keep_coming(monkeypatch):
    def meet():
        barrier.wait(TIMEOUT)
        return threading.current_thread()

    monkeypatch.setattr(threads, "_IDLE_SECONDS", 0.3)
    pool, barrier = threads.DaemonThreads(4), threading.Barrier(4)
    for _ in range(2):
        used = {future.result() for future in [pool.submit(meet) for _ in range(8)]}
        until(lambda used=used: pool.submit(sum, [it.is_alive() for it in used]).result() <= 1)
    pool.shutdown()


@pytest.mark.slow
def test_steps_replace_the_connections_that_the_database_has_dropped(run):
    with Postgres() as server:
        done = run(APP, f"URL = {server.create_database()!r}", """
            import django, psycopg
            from asgiref.sync import sync_to_async
            from django.conf import settings
            from django.db import connection

            options = psycopg.conninfo.conninfo_to_dict(URL)
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
            settings.configure(DATABASES={"default": {**database, "CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}})
            django.setup()

            def backend():
                return connection.cursor().execute("SELECT pg_backend_pid()").fetchone()[0]

            async def async_backend():
                return await sync_to_async(backend)()

            @app.workflow
            async def query(ctx):
                return [await ctx.step("sync", backend), await ctx.step("async", async_backend)]

            with app.serve() as client, psycopg.connect(URL) as operator:
                for _ in range(2):
                    for pid in client.start(query).result(or_paused=True):
                        print(*operator.execute("SELECT pg_terminate_backend(%s, 30000)", [pid]).fetchone())
        """)
    assert done.stdout == "True\n" * 4, done.stderr


@pytest.mark.slow
def test_a_client_that_waits_lets_other_greenlets_run(run):
    run(APP, "with app.serve(): pass")
    done = run(PATCH, APP, """
        import gevent
        handle = rekindle.Client().start(echo)
        waiting = [gevent.spawn(list, handle.outputs()), gevent.spawn(handle.result)]
        gevent.sleep(0)
        handle.terminate()
        gevent.joinall(waiting)
        print(waiting[1].exception.code)
    """)
    assert done.stdout == "TERMINATED\n", done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("before", [PATCH, "import gevent", ""], ids=["patched", "imported", "absent"])
def test_serving_under_gevent_is_refused(run, before):
    done = run(before, APP, "serving = app.serve(); serving.__enter__()\n", PATCH, "print(serving.problem, file=sys.stderr); os._exit(0)")
    assert "whose threads gevent has patched" in done.stderr
