"""Simulated sessions whose records a test can inspect, and run again with a crash."""

import asyncio
import contextlib
import contextvars

from rekindle import codecs
from rekindle.codecs.references import local_objects
from rekindle.testing import runner
from rekindle.testing.cluster import Cluster
from rekindle.testing.deployment import deploy
from rekindle.testing.session import Session


class Sessions:
    def __init__(self):
        self.frames = []
        """Everything that the workers sent to the cluster."""
        self._plans = {}
        self._context = contextvars.copy_context()
        self._context.run(local_objects.set, {})

    def run(self, app, input=None, signals=()):
        return self._execute(runner.prepare(app, input, signals=signals, strict=True), None, None)

    def again(self, first, crash):
        """Steps have their outcomes from `first`, if it has them."""
        return self._execute(self._plans[id(first)], crash, first)

    @staticmethod
    def result(outcome):
        assert outcome.error is None, outcome.error
        return codecs.decode(*outcome.result)

    def _execute(self, plan, crash, baseline):
        loop = asyncio.SelectorEventLoop()
        with contextlib.closing(Cluster()) as cluster:
            send = cluster.send
            cluster.send = lambda frame: (self.frames.append(frame), send(frame))
            deploy(cluster, plan)
            try:
                outcome = self._context.run(
                    loop.run_until_complete, Session(plan, cluster, loop, crash, baseline).run()
                )
            finally:
                runner._close(loop)
        self._plans[id(outcome)] = plan
        return outcome
