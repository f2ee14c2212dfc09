"""The uncertainty of a median."""

import math
import statistics


def median_with_interval(values: list[float]) -> tuple[float, float, float]:
    """Returns the median, and the two values between which the true median lies with a confidence of 95%."""
    ordered = sorted(values)
    outside = max(0, math.floor(len(ordered) / 2 - 0.98 * math.sqrt(len(ordered))) - 1)
    return statistics.median(ordered), ordered[outside], ordered[-1 - outside]
