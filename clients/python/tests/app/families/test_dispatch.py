"""`ctx.dispatch` hands out each item once, whatever its source does and wherever the reader crashes."""

import pytest

import rekindle
from rekindle.testing import run, simulate

PROTOCOL = """
global protocol Pool(role reader, role worker[K]) {
  par i in worker {
    rec Next {
      choice at reader { item(Item) from reader to worker[i]; ready() from worker[i] to reader; continue Next; }
      or { stop() from reader to worker[i]; }
    }
  }
}
"""


@pytest.fixture
def pool(tmp_path):
    """Returns a function that makes an app of a reader. The only worker emits each item, or what `work` makes of it."""

    def make(reader, work=lambda item: item):
        (tmp_path / "pool.scr").write_text(PROTOCOL)
        app = rekindle.App("pool", protocol=tmp_path / "pool.scr", max_restarts=0)
        app.role("reader")(reader)

        @app.role(count=1)
        async def worker(ctx):
            while (message := await ctx.receive("reader")).label == "item":
                await ctx.output(work(message.payload))
                await ctx.send("reader", "ready")

        return app

    return make


@pytest.mark.parametrize("collect", [list, iter])
@pytest.mark.parametrize("options", [{}, {"state": 1}])
def test_random_items_are_the_same_after_a_checkpoint(pool, collect, options):
    async def reader(ctx):
        batch = ctx.uuid()
        await ctx.dispatch("worker", collect((batch, ctx.uuid(), ctx.random.random()) for _ in range(3)), **options)
        return ctx.uuid(), ctx.random.random()

    report = simulate(pool(reader), crash="reader")
    assert len(report.outputs["worker[1]"]) == 3 and "saved a checkpoint" in report.events["reader"]


def test_a_source_that_emits_outputs_does_not_repeat_them(pool):
    async def reader(ctx):
        async def items():
            for number in range(3):
                await ctx.output(number)
                yield number

        await ctx.dispatch("worker", items())

    assert simulate(pool(reader), crash="reader").outputs["reader"] == [0, 1, 2]


def test_one_item_is_read_while_the_members_are_busy(pool):
    read = []

    async def reader(ctx):
        await ctx.dispatch("worker", (read.append(number) or number for number in range(4)))

    assert simulate(pool(reader, lambda _: len(read)), replay=False).outputs["worker[1]"] == [2, 3, 4, 4]


def test_a_source_may_reuse_its_item(pool):
    def items():
        item = {}
        for item["number"] in range(3):
            yield item

    async def reader(ctx):
        await ctx.dispatch("worker", items())

    assert simulate(pool(reader), crash="reader").outputs["worker[1]"] == [{"number": n} for n in range(3)]


@pytest.mark.parametrize(("second", "error"), [(lambda: 1 / 0, "ZeroDivisionError"), (object, "cannot encode")])
def test_a_faulty_item_is_reported_when_its_turn_comes(pool, second, error):
    handled = []

    async def reader(ctx):
        await ctx.dispatch("worker", (make() for make in (int, second)))

    with pytest.raises(rekindle.SessionPaused, match=error):
        run(pool(reader, handled.append), replay=False)
    assert handled == [0]


def test_items_drawn_after_the_roles_own_checkpoint_are_the_same(pool):
    async def reader(ctx):
        salt = ctx.restored or await ctx.step("salt", str, ctx.uuid(), idempotent=True)
        await ctx.checkpoint(salt)
        items = ctx.random.sample(range(1000), 3)
        await ctx.dispatch("worker", ((salt, item, ctx.uuid()) for item in items), state=salt)
        return ctx.uuid(), ctx.random.random()

    assert len(simulate(pool(reader), crash="reader").outputs["worker[1]"]) == 3
