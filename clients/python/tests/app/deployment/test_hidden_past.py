"""A guest pays once, before or after a loop with checkpoints. Releases move that payment."""

import contextlib

import pytest
from helpers.rollouts import Releases, stop, verdicts

import rekindle
from tools.cluster import TIMEOUT, until

PROTOCOL = """global protocol Stay(role desk, role bank) { %s
  rec Night { choice at desk { night() from desk to bank; continue Night; } or { leave() from desk to bank; %s } } }"""
CODE = """
@app.role("desk", checkpoint_every=1)
async def desk(ctx):
    if not ctx.restored and {is_first}:
        await ctx.send("bank", "pay")
    for night in range(ctx.restored or 1, 3):
        await ctx.checkpoint(night)
        await ctx.signal("sleep")
        await ctx.send("bank", "night")
    await ctx.send("bank", "leave")
    if not ({is_first}):
        await ctx.send("bank", {last!r})

@app.role("bank", checkpoint_every=1)
async def bank(ctx):
    if not ctx.restored and {is_first}:
        await note((await ctx.receive("desk")).label)
    while True:
        await ctx.checkpoint(True)
        if (await ctx.receive("desk")).label == "leave":
            break
        await note("night")
    if not ({is_first}):
        await note((await ctx.receive("desk")).label)
"""
PAY, CHARGE = "pay() from desk to bank;", "charge() from desk to bank;"
RELEASES = {
    "first": (PAY, "", "True", "pay"),
    "last": ("", PAY, "False", "pay"),
    "renamed": ("", CHARGE, "False", "charge"),
    "patched": (
        f"patch later {{ }} else {{ {PAY} }}",
        f"patch later {{ {CHARGE} }}",
        'not await ctx.patched("later")',
        "charge",
    ),
}


class Hotel(Releases):
    def release(self, label):
        before, after, is_first, last = RELEASES[label]
        return self.write(label, PROTOCOL % (before, after), CODE.format(is_first=is_first, last=last))

    def guest(self, client, id):
        """A session that waits for its second night."""
        nights = self.effects().count("night")
        session = client.start(self.name, id=id)
        session.send("sleep", role="desk")
        until(lambda: self.effects().count("night") > nights and session.status().status == "waiting")
        return session


@pytest.fixture
def hotel(cluster, tmp_path, request):
    with contextlib.closing(Hotel(cluster, tmp_path, request.param)) as hotel:
        yield hotel


def leave(session):
    session.send("sleep", role="desk")
    session.result(TIMEOUT)


@pytest.mark.parametrize("hotel", ["hosted-stay"], indirect=True)
def test_a_payment_that_crosses_a_checkpoint_moves_only_by_force(hotel, cluster, client):
    cluster.deploy(hotel.release("first"))
    guest, last = hotel.guest(client, "twice"), hotel.release("last")
    report = cluster.json("deploy", "--check", last, status=1)
    assert "could send `pay` to `bank` more often" in report["incompatible_sessions"][0]["reason"]
    assert report["suggested_patches"] and not report["loops"]
    cluster.deploy(last)
    with pytest.raises(rekindle.ClientError, match=r"(?s)more often.*patch.*--force"):
        guest.upgrade()
    assert "more often" in cluster.cli("session", "upgrade", guest.id, "--force").stderr
    leave(guest)
    assert hotel.effects().count("pay") == 2


@pytest.mark.slow
@pytest.mark.parametrize("hotel", ["late-patch"], indirect=True)
def test_a_late_patch_is_on_only_for_sessions_that_have_always_followed_it(hotel, cluster, client):
    worker = hotel.serve(hotel.release("first"))
    early, renamed = hotel.guest(client, "early"), hotel.release("renamed")
    [warned] = hotel.check(renamed, "--strict", status=1)["sessions"]
    assert warned["verdict"] == "unchecked" and "may have sent `pay()`" in warned["reason"]
    older, worker = worker, hotel.serve(renamed)
    stop(older)
    until(lambda: early.status().revision == 2)
    assert "may have sent `pay()`" in cluster.cli("session", "logs", early.id).stdout

    late, patched = hotel.guest(client, "late"), hotel.release("patched")
    report = hotel.check(patched)
    assert verdicts(report) == {"early": "unchecked", "late": "same"}
    assert [group["sessions"] for group in report["patches_off"]] == [["early"]]
    hotel.serve(patched)
    stop(worker)
    leave(early)
    leave(late)
    assert [effect for effect in hotel.effects() if effect != "night"] == ["pay", "charge"]
