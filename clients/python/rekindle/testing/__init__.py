"""Runs an app inside a test: all roles in this process, the protocol monitor on, time skipped, and crashes injected."""

from __future__ import annotations

from .errors import Deadlock, Nondeterminism, ProtocolViolation
from .plan import Send, Signal
from .runner import Report, run, simulate

__all__ = ["Deadlock", "Nondeterminism", "ProtocolViolation", "Report", "Send", "Signal", "run", "simulate"]
