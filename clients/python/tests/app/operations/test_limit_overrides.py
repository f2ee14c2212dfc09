"""Sessions that wait for a limit, and values of a limit that are set at run time."""

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

app = rekindle.App("quotas", evict_after="50ms")
app.limit("provider", concurrent=1)
app.limit("tenant", rate="1/d")


@rekindle.step(idempotent=True, limit=["provider", rekindle.Permit("tenant", key=lambda tenant: tenant)])
async def ask(tenant: str) -> str:
    return tenant


@app.workflow
async def twice(ctx: rekindle.Context, tenant: str) -> list[str]:
    return [await ask(tenant), await ask(tenant)]


@pytest.mark.parametrize("pauses", [False, True])
def test_a_session_that_is_cancelled_while_it_waits_for_a_limit_has_received_its_last_result(cluster, pauses):
    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(twice, f"cancelled-{pauses}")
        until(lambda: (it := handle.status()).status == "waiting" and it.reason == "a step waits for limit `tenant`")
        if pauses:
            handle.pause()
        handle.cancel()
        until(lambda: handle.status().finished)
        assert (handle.status().status, handle.status().orphaned_steps) == ("cancelled", [])


def test_an_override_releases_only_the_steps_of_its_key(cluster):
    def overrides():
        return [(it["key"], it["rate"], it["period_ms"]) for it in cluster.json("app", "limit", "quotas")["overrides"]]

    with app.serve(endpoints=cluster.endpoints) as client:
        ada, bob = (client.start(twice, tenant) for tenant in ("ada", "bob"))
        until(lambda: all(it.status().reason == "a step waits for limit `tenant`" for it in (ada, bob)))
        client.set_limit(app, "tenant", key="ada", rate="100/s")
        assert ada.result(TIMEOUT) == ["ada", "ada"]
        assert bob.status().reason == "a step waits for limit `tenant`"

        cluster.cli("app", "limit", "quotas", "tenant", "--rate", "9000/15m")
        assert bob.result(TIMEOUT) == ["bob", "bob"]
        assert overrides() == [(None, 9000, 900_000), ("ada", 100, 1000)]
        rows = [line.split() for line in cluster.cli("app", "limit", "quotas").stdout.splitlines()]
        assert ["tenant", "(all", "keys)", "9000/15m", "-", "-", "-", "-"] in rows

        for name, options, problem in (
            ("tennant", {"rate": "1/s"}, "its limits are: `provider`, `tenant`"),
            ("tenant", {"rate": "fast"}, "`rate` must be like"),
            ("tenant", {"rate": "0/s"}, "`rate` must be like"),
            ("tenant", {"concurrent": -1}, "at least 1"),
            ("tenant", {"burst": 5}, "`burst` needs `rate`"),
            ("tenant", {"key": "", "concurrent": 1}, "is empty"),
            ("tenant", {"key": "k" * 257, "concurrent": 1}, "at most 256 bytes"),
        ):
            with pytest.raises(rekindle.InvalidRequest, match=problem):
                client.set_limit(app, name, **options)
        with pytest.raises(rekindle.UnknownApp):
            client.set_limit("absent", "tenant", concurrent=1)

        client.set_limit(app, "tenant")
        cluster.cli("app", "limit", "quotas", "tenant", "--key", "ada")
        assert overrides() == []
