"""Agents in a web service, where their steps run on another event loop than the framework."""

import asyncio
import importlib

import pytest
from mock_model import assistant

from rekindle.worker.instance import Instance
from tools.cluster import TIMEOUT, Cluster, until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("served"), nodes=1) as cluster:
        yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("framework", ["pydantic_ai", "openai_agents", "langgraph"])
def test_an_agent_streams_calls_tools_and_waits_for_an_approval(cluster, framework, model, monkeypatch):
    # The app installs a kill switch, which this removes afterwards.
    monkeypatch.setattr(Instance, "receive", Instance.receive)
    app = importlib.import_module(f"with_{framework}").app
    model.script = assistant

    def converse():
        with cluster.client() as client:
            handle = client.start(app.name, "plan a trip")
            until(lambda: (info := handle.status()).questions or info.finished or info.status == "paused")
            for question in handle.status().questions:
                handle.send("approve", True, question=question)
            return handle.result(TIMEOUT, or_paused=True), handle.status().recoveries

    async def main():
        async with app.serve(endpoints=cluster.endpoints):
            return await asyncio.to_thread(converse)

    answer, recoveries = asyncio.run(main())
    assert answer == "Oslo has 12 degrees; Lisbon has 18 degrees; booked Lisbon"
    assert model.effects == ["book Lisbon"] and not recoveries
