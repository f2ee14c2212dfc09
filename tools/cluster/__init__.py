"""Real clusters on loopback, for the Python tests, the compatibility check, the generator and the benchmarks."""

from .commands import ROOT, SDK, Commands, binary, cli, environment
from .dev import Dev
from .errors import ClusterError
from .ports import Ports
from .servers import Cluster
from .waiting import TIMEOUT, until
from .workers import Supervisor

__all__ = [
    "ROOT",
    "SDK",
    "TIMEOUT",
    "Cluster",
    "ClusterError",
    "Commands",
    "Dev",
    "Ports",
    "Supervisor",
    "binary",
    "cli",
    "environment",
    "until",
]
