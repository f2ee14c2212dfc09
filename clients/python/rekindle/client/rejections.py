"""Parses the `google.rpc.Status` of a failed gRPC call, to tell whether the failure is transient and which exception to raise."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from google.protobuf.duration_pb2 import Duration
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from grpc import StatusCode

from ..errors import ClientError, UnknownWorkflow

_THROTTLED = {"OVERLOADED", "RATE_LIMITED", "DISK_FULL"}
_TRANSIENT = {"NOT_LEADER", "OUTCOME_UNKNOWN", "UNAVAILABLE", *_THROTTLED}
_ERRORS = {cls.code: cls for cls in ClientError.__subclasses__()} | {UnknownWorkflow.code: UnknownWorkflow}
# For failures without a reason, which come from the transport or a proxy.
_REASONS = {
    StatusCode.UNAUTHENTICATED: "UNAUTHENTICATED",
    StatusCode.PERMISSION_DENIED: "FORBIDDEN",
    StatusCode.INVALID_ARGUMENT: "INVALID",
    StatusCode.RESOURCE_EXHAUSTED: "LIMIT",
    StatusCode.OUT_OF_RANGE: "LIMIT",
    StatusCode.UNAVAILABLE: "UNAVAILABLE",
    StatusCode.DEADLINE_EXCEEDED: "UNAVAILABLE",
    StatusCode.CANCELLED: "UNAVAILABLE",
    StatusCode.ABORTED: "UNAVAILABLE",
    StatusCode.UNKNOWN: "UNAVAILABLE",
    StatusCode.INTERNAL: "UNAVAILABLE",
}


@dataclass
class Rejection:
    """Why an attempt failed."""

    reason: str
    message: str
    deadline_exceeded: bool
    leader: str | None = None
    retry_after: float | None = None

    @property
    def transient(self) -> bool:
        """Whether the client retries by itself."""
        return self.reason in _TRANSIENT

    @property
    def throttled(self) -> bool:
        """Whether the node works but asks the client to slow down."""
        return self.reason in _THROTTLED

    @property
    def never_connected(self) -> bool:
        """Whether the attempt ended before it reached a node."""
        return "failed to connect" in self.message

    def error(self) -> ClientError:
        """The exception for the caller."""
        return _ERRORS.get(self.reason, ClientError)(self.message, self.reason, self.retry_after)


def parse(failure: Any) -> Rejection:
    """Reads a `grpc.RpcError`."""
    code = failure.code()
    rejection = Rejection(
        _REASONS.get(code, code.name), failure.details() or code.name, code is StatusCode.DEADLINE_EXCEEDED
    )
    # gRPC has no code for a proxy's "Payload Too Large", and reveals the HTTP status only in this text.
    if code is StatusCode.UNKNOWN and "http2 header with status: 413" in rejection.message:
        rejection.reason = "LIMIT"
    status = next((value for key, value in failure.trailing_metadata() or () if key == "grpc-status-details-bin"), b"")
    for detail in _field(status, 3):
        kind, content = b"".join(_field(detail, 1)), b"".join(_field(detail, 2))
        if kind.endswith(b"/google.rpc.ErrorInfo"):
            rejection.reason = b"".join(_field(content, 1)).decode()
            rejection.deadline_exceeded = False
            for entry in _field(content, 3):
                if _field(entry, 1) == [b"leader_endpoint"]:
                    rejection.leader = b"".join(_field(entry, 2)).decode()
        elif kind.endswith(b"/google.rpc.RetryInfo"):
            rejection.retry_after = Duration.FromString(b"".join(_field(content, 1))).ToNanoseconds() / 1e9
    return rejection


def _field(message: bytes, number: int) -> list[bytes]:
    """The values of a length-delimited field.

    Three such messages do not justify a dependency on googleapis-common-protos.
    """
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return [bytes(field.data) for field in fields if field.field_number == number]
