"""Records the exception of a model or tool call without credentials, and decides whether and when to retry."""

from __future__ import annotations

import contextlib
import math
import os
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from .. import codecs
from ..codecs import exact, failures
from ..errors import summary
from ..retry import Retry, RetryAfter
from ..tracebacks import user_traceback

_MAX_RETRY_AFTER_SECONDS = 3600.0
_TRANSIENT_STATUSES = (408, 409, 429)
_TRANSIENT_CODES = frozenset(
    "api_error internal_error internal_server_error overloaded_error rate_limit_error rate_limit_exceeded server_error "
    "server_is_overloaded service_unavailable service_unavailable_error slow_down timeout_error".split()
)
_MIN_SECRET_BYTES = 8
_SECRET_NAME = re.compile(r"key|token|secret|password|authorization", re.IGNORECASE)
_GENERATED = re.compile(r"^(?=.*\d)(?=.*[A-Za-z]).{12,}", re.DOTALL)
_SECRET_VALUE = re.compile(rb"\bsk-[\w*-]{8,}|(?<=Bearer )[\w.~+/=-]{8,}")


class AttemptFailed(Exception):
    """Stands for an attempt's exception in the journal, with credentials masked."""

    notes: Any = None
    """See `steps.Recorder`."""

    def __init__(self, message: str, record: tuple[str, bytes], is_retried: bool, retry_after: float | None) -> None:
        super().__init__(message)
        self.record = record
        self.is_retried = is_retried
        self.retry_after = retry_after
        self.changes: list[Any] = []
        """What the call changed in its `state` before it failed."""

    @classmethod
    def of(cls, error: Exception, is_retried: bool) -> AttemptFailed:
        """Describes an exception."""
        secrets = _secrets(error)
        content_type, body = codecs.join(failures.encode(_Reduced.of(error) or error, False))
        # The full text is masked before `summary` cuts it, which could leave the beginning of a key.
        text = _mask(f"{type(error).__name__}: {error}".encode(errors="backslashreplace"), secrets).decode()
        message = summary(Exception(text)).removeprefix("Exception: ")
        return cls(message, (content_type, _mask(bytes(body), _secrets(error, is_for_code=True))), is_retried, _retry_after(error))

    def original(self) -> Exception:
        """Rebuilds the exception."""
        error, _ = failures.decode(*self.record)
        return error.rebuild() if isinstance(error, _Reduced) else error

    def reportable(self, error: Exception) -> Exception:
        """`error` itself, or its masked copy if its traceback quotes a credential."""
        secrets = _secrets(error)

        def is_clean(candidate: Exception) -> bool:
            text = user_traceback(candidate).encode(errors="backslashreplace")
            return _mask(text, secrets) == text

        if is_clean(error):
            return error
        with contextlib.suppress(Exception):
            if is_clean(copy := self.original()):
                return Exception.with_traceback(copy, error.__traceback__)
        return self


class _Reduced(Exception):
    """Carries an exception whose class has its own `__reduce__`. Pydantic AI's classes cannot be found by name."""

    @classmethod
    def of(cls, error: Exception) -> _Reduced | None:
        if type(error).__reduce__.__qualname__.partition(".")[0] in ("BaseException", "OSError"):
            return None
        with contextlib.suppress(Exception):
            build, arguments, *state = tuple[Any, ...](error.__reduce__())
            reduced = cls(type(error).__name__)
            vars(reduced).update(build=partial(build, *arguments), state=state[0] if state else None)
            copy = cls()
            vars(copy).update(exact.decode(*codecs.join(exact.encode(vars(reduced)))))
            # The reducer of OpenAI's errors omits their text, body and code.
            if type(rebuilt := copy.rebuild()) is type(error) and str(rebuilt) == str(error):
                reduced.__cause__ = error
                return reduced
        return None

    def rebuild(self) -> Exception:
        error: Exception = vars(self)["build"]()
        if state := vars(self)["state"]:
            error.__setstate__(state)
        error.__cause__ = self.__cause__
        return error


class RecordedRetry(Retry):
    """Follows the decision in an `AttemptFailed`, and waits at least as long as the provider asked."""

    def __init__(self, policy: Retry) -> None:
        super().__init__(policy.on, policy.attempts, policy.initial, policy.max, policy.factor, jitter=policy.jitter, then=policy.then)
        self.retried: list[AttemptFailed] = []
        """The failures that the caller of the step does not get, also in a replay."""

    def allows(self, error: BaseException, attempt: int) -> bool:
        return error.is_retried if isinstance(error, AttemptFailed) else super().allows(error, attempt)

    def _note_retry(self, error: BaseException) -> int:
        if not isinstance(error, AttemptFailed):
            return 0
        self.retried.append(error)
        return math.ceil((error.retry_after or 0) * 1000)


def is_transient(error: Exception) -> bool:
    """Whether an exception stands for a rate limit, a server error, a timeout or a lost connection."""
    if any("insufficient_quota" in _codes(cause) for cause in _causes(error)):
        return False
    for cause in _causes(error):
        status = getattr(cause, "status_code", None) or getattr(getattr(cause, "response", None), "status_code", None)
        if isinstance(status, int) and status >= 400:
            return status in _TRANSIENT_STATUSES or status >= 500
        if any(code in _TRANSIENT_CODES or re.fullmatch(r"429|5\d\d", code) for code in _codes(cause)):
            return True
        # The providers' SDKs and HTTP clients share no base class.
        if any(
            re.search("Connection|Timeout|Transport|RateLimit|Unavailable", it.__name__) for it in type(cause).__mro__
        ):
            return True
    return False


def _codes(error: BaseException) -> list[str]:
    """An error inside a stream follows the status 200, so only its code shows its kind."""
    codes = [getattr(error, "code", None)]
    body = getattr(error, "body", None)
    if isinstance(body, dict) and isinstance(details := body.get("error", body), dict):
        codes += [details.get("code"), details.get("type")]
    # The frameworks keep only the text of a failed response.
    codes += re.findall(r"(?:\bcode='?|^(?=\w+: ))([a-z_]+)", str(error))
    return [str(code) for code in codes if code]


def _causes(error: BaseException) -> Iterator[BaseException]:
    chain = [error]
    for cause in chain:
        yield cause
        following = (cause.__cause__, cause.__context__, *getattr(cause, "exceptions", ()))
        chain += [it for it in following if isinstance(it, BaseException) and all(it is not seen for seen in chain)]


def _headers(owner: object) -> dict[str, str]:
    try:
        return {str(name).lower(): str(value) for name, value in dict(getattr(owner, "headers", None) or {}).items()}
    except (TypeError, ValueError):
        return {}


def _retry_after(error: Exception) -> float | None:
    for cause in _causes(error):
        headers = _headers(cause) or _headers(getattr(cause, "response", None))
        seconds = getattr(cause, "retry_after", None)
        if not isinstance(seconds, int | float):
            seconds = _parse_retry_after(headers)
        if seconds is not None and math.isfinite(seconds):
            return min(max(float(seconds), 0), _MAX_RETRY_AFTER_SECONDS)
    return None


def _parse_retry_after(headers: dict[str, str]) -> float | None:
    with contextlib.suppress(KeyError, ValueError):
        return float(headers["retry-after-ms"]) / 1000
    with contextlib.suppress(KeyError, ValueError):
        return RetryAfter(headers["retry-after"]).retry_after
    return None


def text_mask() -> Callable[[str], str]:
    """Returns a function that masks the environment's credentials, and escapes lone surrogates."""
    secrets = _secrets(Exception())
    return lambda text: _mask(text.encode(errors="backslashreplace"), secrets).decode(errors="replace")


def _secrets(error: Exception, is_for_code: bool = False) -> list[bytes]:
    """The credentials in the environment and in the failed request, longest first."""
    # The tool's caller and the model read the masked error, so a setting such as PARTITION_KEY=customer_id must not count.
    named = [(name, value) for name, value in os.environ.items() if not is_for_code or _GENERATED.search(value)]
    for cause in _causes(error):
        # The property of httpx raises if there is no request.
        with contextlib.suppress(RuntimeError):
            named += _headers(getattr(cause, "request", None)).items()
    values = (value.removeprefix("Bearer ") for name, value in named if _SECRET_NAME.search(name))
    secrets = {encoded for value in values if len(encoded := os.fsencode(value)) >= _MIN_SECRET_BYTES}
    return sorted(secrets, key=len, reverse=True)


def _mask(data: bytes, secrets: list[bytes]) -> bytes:
    """Keeps the length, so that an encoded value stays valid."""
    for secret in secrets:
        data = data.replace(secret, b"*" * len(secret))
    return _SECRET_VALUE.sub(lambda match: b"*" * len(match[0]), data)
