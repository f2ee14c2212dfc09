"""The error of this package."""


class ClusterError(RuntimeError):
    """A command failed, a process exited, or a wait timed out."""
