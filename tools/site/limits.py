"""Turns a `limits.rs` file into a Markdown table of its limits, with their doc comments."""

import math
import re

DOCUMENTED = re.compile(r"^((?: */// .*\n)*) *pub (?:const )?(\w+): \w+(?: = (.+);|,)$", re.MULTILINE)
BYTE_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
TIME_UNITS = {"days": 86_400_000, "min": 60_000, "s": 1_000, "ms": 1}


def table(source: str) -> str:
    """Has a row for each public constant, and for each public field with its default."""
    rows = ["| name | value | meaning |", "|---|---|---|"]
    for comment, name, expression in DOCUMENTED.findall(source):
        if not expression:
            (expression,) = re.findall(rf"^ +{name}: (.+),$", source, re.MULTILINE)
        meaning = " ".join(line.strip().removeprefix("/// ") for line in comment.splitlines())
        meaning = re.sub(r"\[(`[^`]+`)\](\([^)]+\))?", r"\1", meaning)
        rows.append(f"| `{name}` | {shown(name, expression)} | {meaning} |")
    return "\n".join(rows)


def shown(name: str, expression: str) -> str:
    """The value of an expression such as `64 * 1_024` or `1 << 20`, in the largest unit that divides it."""
    product, _, shift = expression.partition("<<")
    value = math.prod(int(factor) for factor in product.split("*")) << int(shift or 0)
    words = name.lower().split("_")
    units = BYTE_UNITS if "bytes" in words else TIME_UNITS if "ms" in words else {"": 1}
    unit = next(unit for unit, size in units.items() if value % size == 0)
    return f"{value // units[unit]:,} {unit}".rstrip()
