"""An external role answers through a link, which counts only for the question that it was made for."""

import contextlib
import json
import os
import random
import signal
import urllib.error
import urllib.request

import pytest
from helpers import APPS

import rekindle
from rekindle.testing import run
from tools.cluster import TIMEOUT, Dev, until

APPROVE = {"label": "approve"}


@pytest.fixture(scope="module")
def cluster():
    with Dev(APPS / "links" / "links.py") as running:
        yield running


def http(url, body=None):
    """A string is posted as the page's form, and anything else as JSON."""
    is_form = isinstance(body, str)
    data = None if body is None else (body if is_form else json.dumps(body)).encode()
    kind = "application/x-www-form-urlencoded" if is_form else "application/json"
    request = urllib.request.Request(url + "?confirm" * is_form, data, {"Content-Type": kind})
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as error:
        response = error
    with contextlib.closing(response):
        return response.status, response.read().decode()


class Job:
    def __init__(self, client, directory, *questions, app="links"):
        self.directory = directory
        (directory / "mail").touch()
        self.handle = client.start(app, {"directory": str(directory), "questions": questions})

    def mail(self):
        return (self.directory / "mail").read_text().split("\n")[:-1]

    def link(self, number):
        """Waits for a mail, and for its question."""
        url = until(lambda: self.mail()[number - 1 :])[0]
        until(lambda: "<form" in http(url)[1])
        return url

    def wait_for_steps(self, count):
        until(lambda: [step.succeeded for step in self.handle.status().steps] == [True] * count)

    def crash(self, steps=1):
        """Kills the worker once its last step is recorded."""
        self.wait_for_steps(steps)
        earlier = len(self.handle.status().rollbacks)
        os.kill(int((self.directory / "pid").read_text()), signal.SIGKILL)
        until(lambda: self.handle.status().rollbacks[earlier:])

    def result(self):
        return self.handle.result(TIMEOUT, or_paused=True)


def test_the_page_shows_the_question_as_text_and_offers_the_allowed_labels(client, tmp_path):
    job = Job(client, tmp_path, {"to": "<script>x</script>", "<b>": 10**30}, "Pay <i>now</i>?", None)
    page = http(first := job.link(1))[1]
    assert "<h1>Pay out</h1><dl><dt>to</dt><dd>&lt;script&gt;x&lt;/script&gt;</dd><dt>&lt;b&gt;</dt>" in page
    assert [f'value="{label}"' in page for label in ("approve", "send_back", "remark", "skipped")] == [1, 1, 1, 0]
    assert 'name="cents" type="number" required' in page and str(10**30) in page
    assert "Thank you" in http(first, "cents=5&reason=&%40label=send_back")[1]
    assert "<h1>Pay &lt;i&gt;now&lt;/i&gt;?</h1>" in http(second := job.link(2))[1]
    http(second, "value=12&%40label=remark")
    http(job.link(3), "%40label=approve")
    assert job.result() == [["send_back", {"cents": 5}], ["remark", "12"], ["approve", None]]


def test_a_wrong_answer_is_refused_and_leaves_the_link_open(client, tmp_path):
    job = Job(client, tmp_path, "Pay?")
    url = job.link(1)
    for body, problem in [
        ({"label": "skipped"}, "is one of"),
        ({"label": "skip"}, "is one of"),
        (True, "is one of"),
        ({"label": "approve", "payload": 1}, "has no payload"),
        ({"label": "remark", "text": "typo"}, "only `label` and `payload`"),
        ({"label": "send_back", "payload": {"cents": "many"}}, "must have the type integer"),
        ("reason=late&%40label=send_back", "lacks the field `cents`"),
    ]:
        status, text = http(url, body)
        assert (status, problem in text) == (400, True), text
    assert http(url[:-1] + ("1" if url.endswith("0") else "0"), APPROVE)[0] == 404
    assert http(url, APPROVE)[0] == 200
    assert job.result() == [["approve", None]]
    assert "Already answered" in http(url)[1]


def test_a_link_does_not_answer_an_equal_later_question(client, tmp_path):
    job = Job(client, tmp_path, *["Pay?"] * 4)
    http(used := job.link(1), APPROVE)
    bypassed = job.link(2)
    job.handle.signal("manager", "remark", "direct")
    skipped = job.link(3)
    job.handle.signal("manager", "skip")
    last = job.link(4)
    assert [http(url, APPROVE)[0] for url in (used, bypassed, skipped)] == [200, 200, 404]
    http(last, {"label": "remark", "payload": "last"})
    assert job.result() == [["approve", None], ["remark", "direct"], ["skipped", None], ["remark", "last"]]


def test_after_a_rollback_the_same_question_keeps_its_link(client, tmp_path):
    job = Job(client, tmp_path, "Pay 5?")
    url = job.link(1)
    job.crash()
    assert http(job.link(1), APPROVE)[0] == 200
    assert (job.result(), job.mail()) == ([["approve", None]], [url])


def test_after_a_rollback_the_same_question_keeps_its_answer(client, tmp_path):
    job = Job(client, tmp_path, "First?", "Second?")
    http(first := job.link(1), {"label": "remark", "payload": "once"})
    second = job.link(2)
    job.crash(steps=3)
    assert "Already answered" in http(first)[1]
    http(job.link(2), APPROVE)
    assert (job.result(), job.mail()) == ([["remark", "once"], ["approve", None]], [first, second])


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
def test_after_a_rollback_another_question_has_another_link(client, tmp_path):
    job = Job(client, tmp_path, "Pay 5?", "Sure?")
    http(job.link(1), APPROVE)
    old = job.link(2)
    (tmp_path / "question").write_text("Pay 500?")
    job.crash(steps=3)
    paused = until(lambda: (info := job.handle.status()).status == "paused" and info)
    assert "rolled back across step `mail(" in paused.reason
    assert http(old, APPROVE)[0] == 503
    job.handle.resume()
    new = job.link(3)
    assert http(old, APPROVE)[0] == 404 and "Pay 500?" in http(new)[1]
    http(new, {"label": "remark", "payload": "too much"})
    assert job.result() == [["remark", "too much"]]


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
def test_a_rewind_asks_again_and_a_fork_borrows_only_an_answered_link(cluster, client, tmp_path):
    source = (APPS / "links" / "links.py").read_text().replace("deterministic=False", "").replace('"links"', '"steady"')
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "steady.py").write_text(source)
    job = Job(client, tmp_path, "First?", "Second?", app=cluster.deploy(tmp_path / "app" / "steady.py"))
    http(first := job.link(1), APPROVE)
    second = job.link(2)
    job.wait_for_steps(3)
    fork = job.handle.fork(role="shop", step="0/step/mail/2")
    own = job.link(3)
    assert f"/{fork.id}/" in own and http(second.replace(job.handle.id, fork.id), APPROVE)[0] == 404
    http(own, {"label": "remark", "payload": "fork"})
    assert fork.result(TIMEOUT) == [["approve", None], ["remark", "fork"]]
    job.handle.rewind("shop", step="note", force=True, confirm=["mail"])
    until(lambda: job.handle.status().rollbacks)
    assert "Already answered" in http(first)[1]
    again = until(lambda: [url for url in job.mail() if "<form" in http(url)[1]])
    http(again[0], {"label": "remark", "payload": "original"})
    assert job.result() == [["approve", None], ["remark", "original"]]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
@pytest.mark.parametrize("seed", range(3))
def test_after_random_answers_and_crashes_only_the_open_question_has_a_working_link(client, tmp_path, seed):
    """All questions are equal, and each crash repeats them from the first, with their answers."""
    draws, count = random.Random(seed), 4
    job, answers, links, crashes = Job(client, tmp_path, *["Pay?"] * count), [], {}, 0
    while len(answers) < count:
        [url] = until(lambda: [url for url in set(job.mail()) if "<form" in http(url)[1]])
        assert links.setdefault(url, len(answers)) == len(answers)
        for other in links.keys() - {url}:
            http(other, {"label": "remark", "payload": "stale"})
        action = draws.choice(["link", "signal", "crash"][: 3 if crashes < 2 else 2])
        if action == "crash":
            job.crash(steps=2 * len(answers) + 1)
            crashes += 1
        elif action == "link":
            http(url, APPROVE)
            answers.append(["approve", None])
        else:
            job.handle.signal("manager", "remark", "direct")
            answers.append(["remark", "direct"])
    assert job.result() == answers


def test_the_page_says_when_it_omits_the_details(client, tmp_path):
    assert "cannot show the question's details" in http(Job(client, tmp_path, "long " * 20_000).link(1))[1]


TWO_QUESTIONS = '''
import rekindle

PROTOCOL = """global protocol Two(role shop, role manager) {
  count(int) from shop to manager; reply(int) from manager to shop;
  name(int) from shop to manager; reply(str) from manager to shop;
  confirm(int) from shop to manager; reply() from manager to shop;
}"""
app = rekindle.App("two", protocol=rekindle.Protocol(PROTOCOL), evict_after=0.05)
app.external("manager")

@rekindle.step(readonly=True)
def price() -> int:
    return 5

@rekindle.step(idempotent=True)
def mail(directory, url):
    with open(f"{directory}/mail", "a") as file:
        print(url, file=file)

@app.role()
async def shop(ctx, job):
    cents, answers = await price(), []
    for label in ("count", "name", "confirm"):
        await mail(job["directory"], await ctx.link("manager", label, cents))
        answers.append((await ctx.receive("manager")).payload)
    return [cents, *answers]
'''


@pytest.fixture(scope="module")
def two(cluster, tmp_path_factory):
    file = tmp_path_factory.mktemp("two") / "two.py"
    file.write_text(TWO_QUESTIONS)
    return cluster.deploy(file)


def reply(url, payload=None):
    return http(url, {"label": "reply", "payload": payload})[0]


def test_each_question_has_the_payload_type_of_its_own_answer(client, tmp_path, two):
    job = Job(client, tmp_path, app=two)
    assert [reply(job.link(1), it) for it in ("many", 3)] == [400, 200]
    assert [reply(job.link(2), it) for it in ([], "tea")] == [400, 200]
    assert "<input" not in http(job.link(3))[1]
    assert [reply(job.link(3), it) for it in ("tea", None)] == [400, 200]
    assert job.result() == [5, 3, "tea", None]


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
@pytest.mark.parametrize(("cents", "choice"), [(5, "--keep"), (5, "--ask-again"), (9, "--ask-again")])
def test_after_a_repair_the_operator_decides_on_the_answer_and_a_question_that_is_asked_again_has_a_new_link(
    cluster, client, tmp_path, two, cents, choice
):
    job = Job(client, tmp_path, app=two)
    reply(first := job.link(1), 3)
    job.link(2)
    job.wait_for_steps(3)
    repair = ["session", "repair", job.handle.id, "--step", "price", "--result", str(cents), "--confirm", "mail"]
    assert "--ask-again" in cluster.run(*repair).stderr
    cluster.cli(*repair, choice, "reply")
    # The command returns before an evicted session has gone back.
    until(lambda: job.handle.status().rollbacks)
    for answer in [4, "tea", None][choice == "--keep" :]:
        [url] = until(lambda: [url for url in set(job.mail()) if "<form" in http(url)[1]])
        assert url != first and reply(first, 6) == (200 if choice == "--keep" else 404)
        assert reply(url, answer) == 200
    assert job.result() == [cents, 3 if choice == "--keep" else 4, "tea", None]


@pytest.mark.parametrize("answer", ["str", "Count"], ids=["protocol", "code"])
def test_after_an_upgrade_a_link_takes_the_answers_of_the_new_revision(cluster, client, tmp_path, answer):
    def deploy(name, alias):
        source = TWO_QUESTIONS.replace('"two"', f'"retyped-{answer}"').replace("reply(int)", f"reply({name})")
        (file := tmp_path / alias / "app.py").parent.mkdir()
        file.write_text(f"{source}\nCount = {alias}\n")
        return cluster.deploy(file)

    job = Job(client, tmp_path, app=deploy("Count", "int"))
    url = job.link(1)
    until(lambda: job.handle.status().status == "waiting")
    assert 'type="number"' in http(url)[1]
    deploy(answer, "str")
    job.handle.upgrade()
    until(lambda: job.handle.status().status == "waiting")
    assert [reply(url, it) for it in ([], "many")] == [400, 200]


def test_a_cancelled_session_takes_no_answer(client, tmp_path):
    job = Job(client, tmp_path, "Pay?")
    url = job.link(1)
    job.handle.cancel()
    assert http(url, APPROVE)[0] == 404


ASK = "ask() from a to b; yes() from b to a;"


@pytest.mark.parametrize(
    ("body", "is_external", "problem"),
    [
        (ASK, False, "that role is not external"),
        ("ask() from a to b;", True, "send no answer"),
        (
            f"par {{ {ASK} }} and {{ other() from a to b; no() from b to a; }}",
            True,
            "another question at the same time",
        ),
    ],
)
def test_a_link_needs_a_single_question_of_an_external_role(make_app, body, is_external, problem):
    app = make_app(body)

    @app.role()
    async def a(ctx):
        await ctx.link("b", "ask")
        await ctx.receive("b")

    async def b(ctx):
        await ctx.receive("a")

    app.external("b") if is_external else app.role()(b)
    with pytest.raises(rekindle.testing.ProtocolViolation, match=problem):
        run(app)


def test_a_link_works_in_a_protocol_that_was_added_to_an_app(cluster):
    app, urls = rekindle.App("added-links"), []
    text = "global protocol Ask(role shop, role manager) { pay_out(Any) from shop to manager; approve() from manager to shop; }"
    ask = app.add_protocol("ask", rekindle.Protocol(text))
    ask.external("manager")

    @ask.role()
    async def shop(ctx):
        url = await ctx.link("manager", "pay_out", "Pay?")
        await ctx.step("mail", lambda url: urls.append(url), url)
        return (await ctx.receive("manager")).label

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start("added-links.ask")
        url = until(lambda: urls)[0]
        until(lambda: handle.status().questions)
        assert "<h1>Pay?</h1>" in http(url)[1]
        assert http(url, APPROVE)[0] == 200
        assert handle.result(TIMEOUT) == "approve"
