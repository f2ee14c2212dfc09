"""A cluster whose workers know the name of their agent."""

from tools.cluster import Cluster


class Hosts(Cluster):
    """Nodes, and the agents that a test adds."""

    def __init__(self, directory, nodes=1, secure=False):
        super().__init__(directory, nodes=nodes, agents=(), secure=secure)
        self.environment.pop("CUDA_VISIBLE_DEVICES", None)

    def add(self, name, *flags):
        """An agent of the same name is killed, and its lease ends when this one attaches."""
        if name in self.processes:
            self.kill(name)
        self.environment["AGENT"] = name
        self.start_agent(name, *flags)
        self.wait_for_agent(name)
