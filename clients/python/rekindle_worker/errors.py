"""What can go wrong between a worker and its supervisor."""

__all__ = ["BadLine", "ConversionWarning", "Misuse", "NotSendable", "OutcomeUnknown", "Stopped", "TooLarge", "WorkerError"]


class Stopped(SystemExit):
    """This worker is not wanted any more, or its supervisor is gone.

    Like any `SystemExit` it ends the program without a traceback, and runs what stands in `finally` and `with` on the way.
    There is the role's time of `grace` for that, one second unless the deployment file says otherwise.
    """

    def __init__(self, why: str) -> None:
        super().__init__(1)
        self.why = why
        """The reason, for people."""

    def __str__(self) -> str:
        return self.why


class WorkerError(Exception):
    """The base of all errors of this package."""


class NotSendable(WorkerError, ValueError):
    """A payload or a state has no form in JSON. Nothing was written: the worker may go on."""


class TooLarge(NotSendable):
    """A message or a state is longer than the worker API allows. Nothing was written: the worker may go on."""


class ConversionWarning(UserWarning):
    """A payload or an output arrives as another type, such as a tuple as a list.

    `warnings.simplefilter("error", ConversionWarning)` rejects such values before anything is written.
    """


class BadLine(WorkerError):
    """The supervisor wrote something else than the worker API says."""


class OutcomeUnknown(WorkerError):
    """A step was begun before, and nobody knows what came of it. Nothing was done now."""


class Misuse(WorkerError, RuntimeError):
    """A mistake in the worker's program. The text says what to do instead."""
