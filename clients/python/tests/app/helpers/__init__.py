"""What the tests of several subjects share."""

from pathlib import Path

APPS = Path(__file__).resolve().parents[1] / "apps"
