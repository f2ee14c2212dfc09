"""An agent in a cgroup that the kernel kills as a whole, as on Kubernetes. A directory stands in for the cgroup."""

import subprocess
from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster

APP = """
import asyncio, pathlib
import rekindle

app = rekindle.App("greedy", protocol="greedy.scr", max_restarts=0)
app.external("b")

@app.role("a")
async def a(ctx, usage: str):
    pathlib.Path(usage).write_text("990000000")
    await asyncio.sleep(3600)
"""
CGROUP = {"memory.oom.group": "1", "memory.max": "1000000000", "memory.current": "0"}


class Pod(Cluster):
    """Its processes see the directory `cgroup` in place of their cgroup."""

    def __init__(self, directory, unavailable):
        super().__init__(directory, nodes=1)
        (directory / "cgroup").mkdir()
        for name, value in CGROUP.items():
            (directory / "cgroup" / name).write_text(value)
        mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines() if " cgroup2 " in line]
        if not mounts:
            unavailable("cgroup v2 is not mounted")
        own = mounts[0] + Path("/proc/self/cgroup").read_text().partition("0::")[2].splitlines()[0]
        script = 'mount --bind cgroup "$0" && exec "$@"'
        self.wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, own]
        if subprocess.run([*self.wrapper, "true"], cwd=directory).returncode != 0:
            unavailable("this user cannot create a mount namespace")

    def launch(self, command, **options):
        return super().launch([*self.wrapper, *command], **options)


@pytest.mark.slow
def test_a_worker_is_killed_before_the_kernel_kills_the_agent(tmp_path, unavailable):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/greedy.py").write_text(APP)
    (tmp_path / "app/greedy.scr").write_text("global protocol Greedy(role a, role b) { go() from a to b; }")
    with Pod(tmp_path, unavailable) as pod, pod.client() as client:
        pod.deploy("app/greedy.py")
        with pytest.raises(rekindle.SessionPaused, match="ran out of memory"):
            client.start("greedy", str(tmp_path / "cgroup/memory.current")).result(TIMEOUT, or_paused=True)
        assert pod.processes["agent"].poll() is None
