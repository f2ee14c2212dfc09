"""A release keeps the variables and the files of those before it."""

from tools.cluster import TIMEOUT, until

APP = """
import os, sqlite3, rekindle
app = rekindle.App("till", environment={environment})

@rekindle.step
def save():
    print("using", os.environ.get("MAIL_API_KEY"), flush=True)
    with sqlite3.connect("orders.db") as db:
        db.execute("CREATE TABLE IF NOT EXISTS orders (id)")
        db.execute("INSERT INTO orders VALUES (1)")
        count = db.execute("SELECT count(*) FROM orders").fetchone()[0]
    return [count, os.environ.get("CURRENCY"), os.environ.get("MODE")]

@app.workflow
async def order(ctx):
    return await save()
"""


def test_a_deployment_drops_only_what_it_is_told_to(cluster, client, tmp_path):
    def release(environment, *flags):
        (tmp_path / "till.py").write_text(APP.format(environment=environment))
        cluster.cli("deploy", tmp_path / "till.py", *flags)
        return client.start("till.order").result(TIMEOUT)

    assert release({"MODE": "trial"}, "--env", "CURRENCY=EUR", "--env", "MAIL_API_KEY=0a1b2c3d4e5f") == [1, "EUR", "trial"]
    assert release({}) == [2, "EUR", None]
    assert release({"MODE": "live"}, "--unset-env", "CURRENCY") == [3, None, "live"]
    log = cluster.directory / "agent.log"
    until(lambda: log.read_text().count("using ***") == 3)
    assert "0a1b2c3d4e5f" not in log.read_text()
