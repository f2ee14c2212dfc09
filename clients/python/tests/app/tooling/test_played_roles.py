"""A test plays the roles of other services, scripts their choices, or takes all their branches."""

from datetime import timedelta

import pytest

import rekindle
from rekindle import testing
from rekindle.testing import Signal

LOAN = """global protocol Loan(role desk, role rater[2] on demand, role officer external, role treasury on demand) {
  rec Round {
    rate(int) from desk to rater[*];
    rating(int) from rater[*] to desk;
    decide(int) from desk to officer;
    choice at officer {
      grant() from officer to desk;
      wire(int) from desk to treasury;
      choice at treasury { wired(Receipt) from treasury to desk; } or on failure 2 { stuck(Error) from treasury to desk; }
    } or { again() from officer to desk; continue Round; }
    or { refuse() from officer to desk; }
    or after 2d { lapsed() from officer to desk; }
  }
}"""
PLAY = {"rater": {"rating": 3}, "treasury": {"wired": "receipt"}}


def service(protocol=LOAN):
    return rekindle.App("loan", rekindle.Protocol(protocol), max_restarts=0)


def short(body, roles="role a, role b"):
    return service(f"global protocol P({roles}) {{ {body} }}")


def desk_service(wrong_after=None):
    app = service()

    @app.role()
    async def desk(ctx, amount: int) -> str:
        while True:
            ratings = await ctx.ask("rater[*]", "rate", amount)
            reply = await ctx.ask("officer", "decide", sum(rating.payload for rating in ratings))
            if reply.label == "grant":
                reply = await ctx.ask("treasury", "wire", amount, {"stuck": rekindle.Failure})
            if reply.label == wrong_after:
                await ctx.send("officer", "thanks")
            if reply.label == "stuck":
                return f"{reply.payload.role} failed {reply.payload.attempts} times at {reply.payload.message.label}"
            if reply.label != "again":
                return reply.payload or reply.label

    return app


def rater_service():
    app = service()

    @app.role()
    async def rater(ctx) -> None:
        async for message in ctx.messages("desk", int):
            await ctx.send("desk", "rating", message.payload + ctx.index)

    return app


def payloads(messages):
    return [message.payload for message in messages]


def test_a_missing_role_is_named_with_the_option_that_plays_it():
    with pytest.raises(rekindle.AppError, match="does not define role `treasury`") as caught:
        testing.run(desk_service(), 5, play=["rater"])
    assert 'play={"treasury"' in str(caught.value)


def test_a_missing_role_whose_messages_the_test_signals_has_to_be_external():
    with pytest.raises(rekindle.AppError, match="does not define role `b` of protocol .*\nhint: give it code, or declare it as external"):
        testing.run(asker("yes() from b to a;"), signals={"b": "yes"})


def test_a_script_selects_one_run_and_every_crash_repeats_it():
    calls = []

    def rating(received):
        calls.append(payloads(received))
        return len(calls)

    play = PLAY | {"rater": {"rating": rating}}
    report = testing.simulate(desk_service(), 5, play=play, choices={"officer": ["again", "grant"]}, crash="everywhere")
    assert (report.result, len(report.runs)) == ("receipt", 1) and report.crashes > 10
    assert calls == [[5], [5], [5, 5], [5, 5]]
    assert payloads(report.received["officer"]) == [1 + 2, 3 + 4]
    assert [(it.sender, it.label, it.payload) for it in report.received["treasury"]] == [("desk", "wire", 5)]


def test_a_member_can_have_its_own_payload():
    report = testing.simulate(desk_service(), 5, play=PLAY | {"rater[2]": {"rating": 10}}, choices={"officer": "refuse"})
    assert payloads(report.received["officer"]) == [13]


def test_a_search_takes_the_branches_of_the_runtime_and_reports_its_bound():
    report = testing.simulate(desk_service(), 5, play=PLAY, explore=True, max_rounds=1)
    assert {tuple(label for labels in run.choices.values() for label in labels): run.result for run in report.runs} == {
        ("grant", "wired"): "receipt",
        ("grant", "stuck"): "treasury failed 2 times at wire",
        ("refuse",): "refuse",
        ("lapsed",): "lapsed",
        ("again", "grant", "wired"): "receipt",
        ("again", "grant", "stuck"): "treasury failed 2 times at wire",
    }
    assert report.untaken_branches == []
    (omission,) = report.unexplored
    assert "`officer`" in omission and "after round 1" in omission


def test_a_search_reports_the_runs_beyond_its_limit():
    report = testing.simulate(desk_service(), 5, play=PLAY, explore=True, max_runs=2)
    assert len(report.runs) == 2 and any("after the first 2 runs" in omission for omission in report.unexplored)


def test_a_script_narrows_a_search():
    report = testing.simulate(desk_service(), 5, play=PLAY, choices={"officer": "grant"}, explore=True, crash="desk")
    assert [run.choices for run in report.runs] == [{"officer": ["grant"], "treasury": [it]} for it in ("wired", "stuck")]
    assert report.crashes > 10


@pytest.mark.parametrize("label", ["wired", "stuck", "again", "refuse", "lapsed"])
def test_a_search_finds_a_mistake_in_any_branch(label):
    with pytest.raises(testing.ProtocolViolation, match=f"when .*chooses `{label}`.*sent `thanks`"):
        testing.run(desk_service(wrong_after=label), 5, play=PLAY, explore=True)


def test_the_choices_of_a_run_repeat_it():
    for run in testing.simulate(desk_service(), 5, play=PLAY, explore=True, max_rounds=1).runs:
        assert testing.simulate(desk_service(), 5, play=PLAY, choices=run.choices).runs == [run]


def test_a_deadline_passes_in_simulated_time():
    report = testing.simulate(desk_service(), 5, play=PLAY, choices={"officer": "lapsed"})
    assert (report.result, report.elapsed) == ("lapsed", timedelta(days=2))


def test_a_signal_delays_a_played_role():
    late = [Signal("treasury", "wired", "late", after="1h")]
    report = testing.simulate(desk_service(), 5, play=PLAY, choices={"officer": "grant"}, signals=late)
    assert (report.result, report.elapsed) == ("late", timedelta(hours=1))


def test_the_leading_role_can_be_played():
    play = {"desk": {"rate": 10, "decide": 0, "wire": 0}, "treasury": {"wired": ""}}
    report = testing.simulate(rater_service(), play=play, choices={"officer": ["again", "refuse"]}, crash="everywhere")
    assert [it.payload for it in report.received["desk"] if it.label == "rating"] == [11, 12, 11, 12]


def test_services_run_together():
    options = {"play": {"treasury": {"wired": "receipt"}}, "signals": {"officer": "grant"}, "crash": "everywhere"}
    report = testing.simulate(rater_service(), 5, services=[desk_service()], **options)
    assert report.result == "receipt" and set(report.events) == {"desk", "rater[1]", "rater[2]"}


def test_services_must_agree_on_the_protocol():
    other = service(LOAN.replace("rating", "score"))
    other.role("rater")(rater_service().first_role.function)
    with pytest.raises(rekindle.AppError, match="disagree on the protocol of role `rater`"):
        testing.run(desk_service(), 5, services=[other], play=["treasury"])
    with pytest.raises(rekindle.AppError, match="two services of app `loan` have code for the role `desk`"):
        testing.run(desk_service(), 5, services=[desk_service()])


def test_a_count_outside_the_leading_service_belongs_in_the_protocol():
    leader, other = (short("x() from a to w[*];", "role a, role w[N]") for _ in range(2))

    @leader.role()
    async def a(ctx):
        await ctx.send("w[*]", "x")

    @other.role(count=3)
    async def w(ctx):
        await ctx.receive("a")

    with pytest.raises(rekindle.AppError, match=r"write `role w\[3\]` in the protocol"):
        testing.run(leader, services=[other])
    assert len(testing.simulate(leader, services=[other], sizes={"w": 4}).messages) == 4
    assert len(testing.simulate(leader, play=["w"], sizes={"w": 4}).received) == 4


def test_the_count_of_the_leading_service_applies_to_the_others():
    leader, other = (short("x() from a[*] to b;", "role a[N], role b") for _ in range(2))

    @leader.role(count=5)
    async def a(ctx):
        await ctx.send("b", "x")

    @other.role()
    async def b(ctx):
        await ctx.gather("a")

    assert len(testing.simulate(other, services=[leader]).messages) == 5


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"play": ["rater", "treasury"]}, r'send `rating\(int\)`.*\n.*play={"rater": {"rating": PAYLOAD}}'),
        ({"play": PLAY | {"bank": {}}}, "plays `bank`, but the roles"),
        ({"play": PLAY | {"rater[3]": {}}}, r"plays `rater\[3\]`"),
        ({"play": PLAY | {"treasury": {"paid": 1}}}, "never sends `paid`; it sends stuck, wired"),
        ({"play": PLAY | {"treasury": "wired"}}, "a dict of payloads by label"),
        ({"play": PLAY | {"treasury": {"wired": lambda: 1}}}, "must take the list of messages"),
        ({"play": PLAY | {"desk": {}}, "explore": True}, "plays every role"),
        ({"play": PLAY, "choices": {"officer": ["refuse", "grant"]}}, "ended before `officer` could choose"),
        ({"play": PLAY, "choices": {"desk": "wire"}}, "whose code makes them"),
        ({"play": PLAY, "explore": True, "kill": ("desk", 1)}, "`explore` excludes `kill`"),
    ],
)
def test_a_wrong_option_is_explained(options, error):
    with pytest.raises(rekindle.UsageError, match=error):
        testing.run(desk_service(), 5, **options)


def asker(body, roles="role a, role b"):
    app = short(f"ask() from a to b; {body}", roles)

    @app.role()
    async def a(ctx) -> str:
        label = (await ctx.ask("b", "ask")).label
        if label == "no":
            raise rekindle.TerminalError("refused")
        return label

    return app


def test_only_a_check_can_accept_a_failed_run():
    app = asker("choice at b { yes() from b to a; } or { no() from b to a; }")
    with pytest.raises(rekindle.SessionFailed, match="when `b` chooses `no`"):
        testing.run(app, play=["b"], explore=True)
    seen = {}
    testing.run(app, play=["b"], explore=True, check=lambda run: seen.update({run.choices["b"][0]: run.status}))
    assert seen == {"yes": "completed", "no": "failed"}


@pytest.mark.parametrize(
    ("branch", "roles"),
    [("{ crash() from b to a; }", "reliable role a, role b"), ("on signal skip { skipped() from b to a; }", "role a, role b")],
)
def test_a_search_crashes_or_signals_a_played_role(branch, roles):
    app = asker(f"choice at b {{ yes() from b to a; }} or {branch}", roles)
    report = testing.simulate(app, play=["b"], explore=True, crash="everywhere")
    assert [run.result for run in report.runs] == ["yes", "crash" if "crash" in branch else "skipped"]


def test_a_search_covers_the_branches_of_older_sessions():
    app = asker("choice at b { yes() from b to a; } or { ok() from b to a; } or { patch mild { } else { no() from b to a; } }")
    assert len(testing.simulate(app, play=["b"], explore=True, patches_off=[]).runs) == 2
    with pytest.raises(rekindle.SessionFailed, match="has `mild` off: when `b` chooses `no`"):
        testing.run(app, play=["b"], explore=True)


def test_the_runs_of_a_search_include_those_of_older_sessions():
    app = asker("choice at b { yes() from b to a; } or { ok() from b to a; } or { patch mild { } else { later() from b to a; } }")
    assert {run.result for run in testing.simulate(app, play=["b"], explore=True).runs} == {"yes", "ok", "later"}


def test_the_parts_of_a_par_are_no_choice():
    app = short("par { x() from a to b; } and { y() from a to c; }", "role a, role b, role c")

    @app.role()
    async def b(ctx) -> str:
        return (await ctx.receive("a")).label

    assert [run.choices for run in testing.simulate(app, play=["a", "c"], explore=True).runs] == [{}]


def test_a_played_reader_feeds_a_pool():
    lane = "choice at a { item(int) from a to w[i]; done(int) from w[i] to a; continue L; } or { stop() from a to w[i]; }"
    app = short(f"par i in w {{ rec L {{ {lane} }} }}", "role a, role w[2]")

    @app.role()
    async def w(ctx) -> None:
        async for message in ctx.messages("a", until="stop"):
            await ctx.send("a", "done", message.payload * 2)

    assert payloads(testing.simulate(app, play={"a": {"item": 4}}, crash="everywhere").received["a"]) == [8, 8]


def test_a_rollback_repeats_the_choices_of_a_played_role():
    app = short("rec L { ask() from a to b; choice at b { more() from b to a; continue L; } or { done() from b to a; } }")

    @app.role(deterministic=False)
    async def a(ctx) -> None:
        rounds = 1
        while (await ctx.ask("b", "ask")).label == "more":
            rounds += 1
        if rounds != 3:
            raise rekindle.TerminalError(f"{rounds} rounds")

    assert testing.simulate(app, choices={"b": ["more", "more", "done"]}, crash="everywhere").crashes > 5


def test_cancellations_stop_the_played_roles():
    report = testing.simulate(desk_service(), 5, play=PLAY, choices={"officer": "grant"}, cancel="everywhere")
    assert report.cancellations and {run.status for run in report.cancellations} == {"cancelled"}


def test_a_played_role_prompts_an_external_one():
    body = "choice at a { hold() from a to b; approve() from c to a; go() from a to b; } or { go() from a to b; }"
    app = short(body, "role a, role b, role c external")

    @app.role()
    async def b(ctx) -> list[str]:
        return [message.label async for message in ctx.messages("a", until="go")]

    assert sorted(run.result for run in testing.simulate(app, play=["a"], explore=True).runs) == [[], ["hold"]]


def test_played_members_may_be_outvoted():
    app = short("ask() from a to w[*]; vote(int) from 2 of w[*] to a; bye() from a to w[*];", "role a, role w[3]")

    @app.role()
    async def a(ctx) -> int:
        votes = await ctx.ask("w[*]", "ask")
        await ctx.send("w[*]", "bye")
        return sum(payloads(votes))

    assert testing.run(app, play={"w": {"vote": 2}}, crash="everywhere") == 4


def test_one_protocol_of_an_app_is_tested_without_the_code_of_its_others():
    app = rekindle.App("several")
    protocol = rekindle.Protocol("global protocol P(role a, role b) { ask() from a to b; answer(bytes) from b to a; }")

    async def a(ctx) -> int:
        return len((await ctx.ask("b", "ask")).payload)

    first, second = (app.add_protocol(name, protocol) for name in ("first", "second"))
    first.role()(a)
    second.role()(a)

    @app.workflow
    async def parent(ctx) -> int:
        return await ctx.call(second)

    assert testing.run(first, play={"b": {"answer": bytes(3 << 20)}}) == 3 << 20
    with pytest.raises(rekindle.AppError, match=r"`several\.second` has no code for the role `b`"):
        testing.run(parent)


def test_the_exception_of_a_payload_function_ends_the_test():
    with pytest.raises(ZeroDivisionError):
        testing.run(desk_service(), 5, play=PLAY | {"rater": {"rating": lambda received: 1 / 0}})


@pytest.mark.slow
def test_a_played_role_does_not_send_forever():
    app = short("rec L { ping() from a to b; pong() from b to a; continue L; }")

    @app.role()
    async def b(ctx) -> None:
        while True:
            await ctx.checkpoint()
            await ctx.receive("a")
            await ctx.send("a", "pong")

    with pytest.raises(testing.Deadlock, match="the played role `a` stopped after 2000 messages"):
        testing.run(app, play=["a"], replay=False)
