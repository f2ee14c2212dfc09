"""`examples/billing` takes the five releases of its README, whose diffs this test applies.

BILLING_SESSIONS sets the number of subscriptions that wait through all five.
"""

import contextlib
import os
import re
import shutil
import sys
import time
from collections import Counter
from dataclasses import dataclass, field

import httpx
import psycopg
import pytest

from tools.cluster import ROOT, TIMEOUT, Cluster, Commands

EXAMPLE = ROOT / "examples" / "billing"
SESSIONS = int(os.environ.get("BILLING_SESSIONS", "12"))
# Each poll reads all sessions.
POLL_INTERVAL = max(0.1, SESSIONS / 1000)
RELEASES = ADDED_STEP, RENAMED_STEP, NEW_PRICE, RENAMED_FIELD, REMOVED_PATCH = range(1, 6)
# The reason for refusing a careless form must contain this.
CAUSES = {
    ADDED_STEP: "fee",
    RENAMED_STEP: "issue_invoice",
    NEW_PRICE: "cents",
    RENAMED_FIELD: "discount_cents",
    REMOVED_PATCH: "fee",
}


def forms(source, release):
    """Returns the careless and the safe source of a release."""
    section = (EXAMPLE / "README.md").read_text().split("\n### ")[release]
    diffs = re.findall(r"```diff\n(.*?)```", section, re.DOTALL)
    return apply_diff(source, diffs[0]), apply_diff(source, diffs[-1])


def apply_diff(source, diff):
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines(keepends=True)
        old = "".join(line[1:] for line in lines if line[0] != "+")
        new = "".join(line[1:] for line in lines if line[0] != "-")
        assert source.count(old) == 1, hunk
        source = source.replace(old, new)
    return source


@dataclass
class Customer:
    """The expected state of a subscription."""

    name: str
    discount: int
    billed_by: list[int] = field(default_factory=list)
    """The release that billed each month."""
    has_cancelled: bool = False

    @property
    def session(self):
        return f"subscription-{self.name}"

    def cents(self, release):
        return (1500 if release >= NEW_PRICE else 1000) - self.discount

    def ledger(self):
        for month, release in enumerate(self.billed_by, 1):
            if release >= ADDED_STEP:
                yield self.name, "fee", 50, None
            yield self.name, "plan", self.cents(release), month
        if self.has_cancelled:
            yield self.name, "refund", -self.cents(self.billed_by[-1]), None


class Service(Cluster):
    """One uvicorn process for the current release, and the customers that use it."""

    def __init__(self, directory, database):
        super().__init__(directory, nodes=1)
        self.environment["DATABASE_URL"] = database
        self.db = psycopg.connect(database, autocommit=True)
        self.db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public;" + (EXAMPLE / "schema.sql").read_text())
        self.http = httpx.Client(trust_env=False, timeout=TIMEOUT, headers={"connection": "close"})
        self.sessions = self.client()
        self.customers = []
        self.release = 0

    def close(self):
        for connection in (self.sessions, self.http, self.db):
            connection.close()
        super().close()

    def active(self):
        return [customer for customer in self.customers if not customer.has_cancelled]

    def build(self, name, source):
        image = shutil.copytree(EXAMPLE, self.directory / name, ignore=shutil.ignore_patterns(".*", "__pycache__"))
        (image / "billing.py").write_text(source)
        return image

    def check(self, image, refused=(), cause=""):
        shell = Commands(image)
        shell.environment = self.environment
        shell.command_timeout += SESSIONS
        report = shell.json("worker", "billing:app", "--check", status=1 if refused else 0)
        expected = {customer.session: "same" for customer in self.active()}
        expected |= {customer.session: "differs" for customer in refused}
        assert {row["session"]: row["verdict"] for row in report["sessions"]} == expected, report
        reasons = [row["reason"] for row in report["sessions"] if row["verdict"] == "differs"]
        print(image.name, report["verdicts"], *reasons[:1])
        assert [reason for reason in reasons if cause not in reason] == []

    def roll_out(self, release, image):
        name, address = f"web{release}", self.ports.reserve()
        flags = ["--app-dir", image, "--no-access-log", "--port", address.partition(":")[2]]
        with open(self.directory / f"{name}.log", "ab") as log:
            command = [sys.executable, "-m", "uvicorn", "api:api", *flags]
            environment = self.environment | {"RELEASE": str(release)}
            self.processes[name] = self.launch(command, env=environment, stdout=log, stderr=log)
        self.release, self.http.base_url = release, f"http://{address}"
        self.wait_for(name, self.is_listening)
        if release:
            self.stop(f"web{release - 1}")
        self.converge(self.versions, Counter({f"workers of {release}": 1, f"sessions of {release}": len(self.active())}))

    def is_listening(self):
        with contextlib.suppress(httpx.TransportError):
            return self.http.get("/")

    def subscribe(self, count):
        numbers = range(len(self.customers), len(self.customers) + count)
        customers = [Customer(f"c{number}", number % 7 * 100, [self.release]) for number in numbers]
        discount = "discount_cents" if self.release >= RENAMED_FIELD else "discount"
        for customer in customers:
            plan = {"customer": customer.name, discount: customer.discount}
            self.http.post("/subscriptions", json=plan).raise_for_status()
        self.customers += customers
        return customers

    def renew(self, customers):
        for customer in customers:
            self.http.post(f"/subscriptions/{customer.name}/renew").raise_for_status()
            customer.billed_by.append(self.release)

    def cancel(self, customers):
        for customer in customers:
            self.http.post(f"/subscriptions/{customer.name}/cancel").raise_for_status()
            customer.has_cancelled = True

    def audit(self):
        """Waits until all sessions are idle, with an exact ledger and one invoice for each month's payment."""
        ledger = Counter(entry for customer in self.customers for entry in customer.ledger())
        self.converge(self.ledger, ledger)
        self.converge(self.statuses, Counter("completed" if each.has_cancelled else "waiting" for each in self.customers))
        assert self.ledger() == ledger

    def ledger(self):
        query = "SELECT ledger.customer, item, cents, month FROM ledger FULL JOIN invoices ON payment = id"
        return Counter(self.db.execute(query))

    def statuses(self):
        sessions = list(self.sessions.list())
        assert [each for each in sessions if each.status == "paused" or each.orphaned_step_count] == []
        return Counter(session.status for session in sessions)

    def versions(self):
        counts = Counter()
        for app in self.json("app", "workers")["apps"]:
            counts.update(f"workers of {worker['version']}" for worker in app["workers"])
            for revision in app["revisions"]:
                assert not revision["stranded"], self.cli("session", "list", "--stranded").stdout
                counts[f"sessions of {revision['version']}"] += revision["sessions"]
        return counts

    def converge(self, observe, expected):
        """Waits for as long as the observation keeps changing, so that the timeout suits any number of sessions."""
        previous, changed_at = None, time.monotonic()
        while (seen := observe()) != expected:
            if seen != previous:
                previous, changed_at = seen, time.monotonic()
            elif time.monotonic() - changed_at > TIMEOUT:
                log = self.log_tail(f"web{self.release}")
                pytest.fail(f"missing: {expected - seen}\nunexpected: {seen - expected}\n{log}")
            time.sleep(POLL_INTERVAL)


@pytest.mark.slow
@pytest.mark.timeout(600 + 3 * SESSIONS)
def test_careless_releases_are_refused_and_safe_ones_keep_the_ledger_exact(postgres, tmp_path):
    source = (EXAMPLE / "billing.py").read_text()
    with Service(tmp_path, postgres) as service:
        service.roll_out(0, service.build("release-0", source))
        staying, leaving = service.subscribe(SESSIONS), service.subscribe(len(RELEASES))
        service.audit()
        # A sixth renews under each release, so that later code meets the records and checkpoints of all earlier code.
        service.renew(staying[::6])
        service.audit()

        for release in RELEASES:
            careless, source = forms(source, release)
            affected = service.active()
            if release == REMOVED_PATCH:
                affected = [customer for customer in affected if customer.billed_by[-1] < ADDED_STEP]
            assert affected
            service.check(service.build(f"careless-{release}", careless), affected, CAUSES[release])
            if release == REMOVED_PATCH:
                service.renew(affected)
                service.audit()

            image = service.build(f"release-{release}", source)
            service.check(image)
            service.roll_out(release, image)
            service.subscribe(1)
            service.renew(staying[release::6])
            service.cancel([leaving.pop()])
            service.audit()

        # Each session now replays on the last release, and must refund the price that it has charged.
        service.cancel(service.active())
        service.audit()
        print(f"{SESSIONS} sessions took {len(RELEASES)} releases; {service.ledger().total()} ledger entries are exact")
