"""Notebooks and the interactive interpreter."""

import sys


def allows_redefinition() -> bool:
    """Whether a second declaration replaces the first, as running an edited cell must."""
    return hasattr(sys, "ps1")
