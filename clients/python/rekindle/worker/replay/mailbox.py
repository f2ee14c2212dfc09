"""Matches messages to `receive` calls."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...codecs.envelope import Body
from ..transport import Header
from ..transport.introspection import Answer

Delivery = tuple[Header, Body]


@dataclass
class Batch:
    """A request that several messages answer."""

    request: int
    family: str
    take: str
    answer: Answer
    messages: list[Delivery] = field(default_factory=list)
    is_complete: bool = False


def _covers(sender: str | None, header: Header) -> bool:
    """Whether a message is from a role, or from a member of a family."""
    actual: str = header["from"]
    return sender is None or sender == actual or sender.removesuffix("[*]") == actual.partition("[")[0]


class Mailbox:
    """A request cannot be withdrawn, so a cancelled `receive` leaves its request, and later its message, to the next
    call.
    """

    __slots__ = ("batches", "requests", "unclaimed")

    def __init__(self) -> None:
        self.requests: dict[int, tuple[str | None, Answer]] = {}
        self.unclaimed: list[Delivery] = []
        self.batches: dict[int, Batch] = {}

    def take(self, sender: str | None) -> Delivery | None:
        """Removes the oldest unclaimed message from `sender`."""
        for index, (header, _) in enumerate(self.unclaimed):
            if _covers(sender, header):
                return self.unclaimed.pop(index)
        return None

    def reuse_request(self, sender: str | None, answer: Answer) -> bool:
        """Attaches `answer` to an abandoned request for `sender`, if there is one."""
        for request, (expected, previous) in self.requests.items():
            if expected == sender and previous.done():
                self.requests[request] = (sender, answer)
                return True
        return False

    def deliver(self, header: Header, body: Body) -> None:
        """Handles a `message` frame."""
        entry = self.requests.pop(header["request"], None)
        if entry is None:
            if (batch := self.batches.get(header["request"])) is not None:
                batch.messages.append((header, body))
                batch.is_complete = not header.get("more")
                if batch.is_complete and not batch.answer.done():
                    batch.answer.set_result(None)
            return
        if not entry[1].done():
            entry[1].set_result((header, body))
        elif not self._offer((header, body)):
            self.unclaimed.append((header, body))

    def put_back(self, delivery: Delivery) -> None:
        """Returns a message whose receiver was cancelled before it could take it."""
        if not self._offer(delivery):
            self.unclaimed.insert(0, delivery)

    def clear(self) -> list[Answer]:
        """Forgets everything, and returns the futures of the calls."""
        answers = [answer for _, answer in self.requests.values()]
        answers += [batch.answer for batch in self.batches.values()]
        self.requests.clear()
        self.batches.clear()
        self.unclaimed.clear()
        return answers

    def _offer(self, delivery: Delivery) -> bool:
        for expected, answer in self.requests.values():
            if not answer.done() and _covers(expected, delivery[0]):
                answer.set_result(delivery)
                return True
        return False
