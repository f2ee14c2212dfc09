"""An app behaves the same from its source tree, a wheel and a zip file."""

import importlib
import shutil
import sys
import uuid

import pytest

import rekindle
from rekindle import source_files
from rekindle.serving import code, manifest
from tools.cluster import TIMEOUT, until

APP = """
import rekindle, packaged_library
from packaged_models import Cart
from packaged_space.steps import redeem
app = rekindle.App("NAME", max_restarts=0)
fetch = rekindle.step(packaged_library.fetch)

@app.workflow
async def job(ctx, voucher):
    cart = Cart(PRICE)
    await redeem(cart, voucher)
    await ctx.signal("go")
    return cart.cents

pair = app.add_protocol("pair")
@pair.role()
async def a(ctx): await ctx.send("b", "hello")
@pair.role()
async def b(ctx): await ctx.receive("a")
"""
WHEEL = {
    "packaged/__init__.py": "",
    "packaged/app.py": APP,
    "packaged/pair.scr": "global protocol Pair(role a, role b) { hello() from a to b; }",
    "packaged_models.py": "class Cart:\n    def __init__(self, cents): self.cents = cents\n",
}
FILES = WHEEL | {
    "packaged-1.dist-info/RECORD": "".join(f"{path},,\n" for path in WHEEL),
    "packaged_space/steps.py": "import rekindle\n@rekindle.step\ndef redeem(cart, cents): cart.cents -= cents\n",
    "packaged_space/other.py": "",
    "packaged_library.py": "def fetch(): pass\n",
}


@pytest.fixture
def install(monkeypatch, tmp_path):
    name = f"packaged-{uuid.uuid4().hex[:8]}"

    def install(place, price=1000):
        root = tmp_path / uuid.uuid4().hex / place
        for path, text in FILES.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text.replace("NAME", name).replace("PRICE", str(price)))
        for module in [module for module in sys.modules if module.startswith("packaged")]:
            del sys.modules[module]
        monkeypatch.setattr(source_files, "installed", frozenset())
        monkeypatch.syspath_prepend(shutil.make_archive(str(root), "zip", root) if place == "zip" else root)
        return importlib.import_module("packaged.app").app

    return install


@pytest.fixture
def start(cluster, client):
    def start(app, voucher):
        with app.serve(endpoints=cluster.endpoints, version="1"):
            handle = client.start(f"{app.name}.job", voucher)
            until(lambda: handle.status().questions)
        return handle

    return start


@pytest.fixture
def finish(cluster):
    def finish(app, handle):
        with app.serve(endpoints=cluster.endpoints, version="1"):
            handle.send("go")
            return handle.result(TIMEOUT, or_paused=True)

    return finish


@pytest.mark.parametrize("places", ["site-packages site-packages", "src site-packages", "site-packages zip"])
def test_a_replay_repeats_the_change_of_a_step(install, start, finish, places):
    first, second = places.split()
    handle = start(install(first), 400)
    assert finish(install(second), handle) == 600


def test_a_new_price_in_an_installed_class_pauses(install, start, finish):
    handle = start(install("site-packages"), 0)
    with pytest.raises(rekindle.SessionPaused, match=r"cart\.cents"):
        finish(install("site-packages", 1500), handle)


def test_a_session_of_a_release_that_took_the_app_for_a_library_replays(install, start, finish, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(source_files, "claim", lambda _: None)
        handle = start(install("site-packages"), 0)
    assert finish(install("site-packages"), handle) == 1000


def test_the_libraries_beside_an_app_are_not_part_of_it(install):
    install("site-packages")
    names = ["packaged", "packaged_models", "packaged_space.steps", "packaged_space.other", "packaged_library", "rekindle"]
    assert [name for name in names if source_files.is_own(importlib.import_module(name))] == names[:3]


def test_a_zip_file_gives_the_same_sources_and_revision(install):
    def describe(app):
        files = app.source, sys.modules["packaged_library"].__file__
        return manifest.describe(app, ()), code.digest(app.source), [source_files.text(file) for file in files]

    assert describe(install("zip")) == describe(install("src"))
