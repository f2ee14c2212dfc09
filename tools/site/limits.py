"""Turns a `limits.rs` file into a Markdown table of its limits, with their doc comments."""

import math
import re

DOCUMENTED = re.compile(r"^((?: */// .*\n)*) *pub (?:const )?(\w+): \w+(?: = (.+);|,)$", re.MULTILINE)
BYTE_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
TIME_UNITS = {"days": 86_400_000, "min": 60_000, "s": 1_000, "ms": 1}


def table(source: str) -> str:
    """Has a row for each public constant, and for each public field with its default."""
    rows = ["| name | value | meaning |", "|---|---|---|"]
    found = DOCUMENTED.findall(source)
    constants = {name: expression for _, name, expression in found}
    for comment, name, expression in found:
        if not expression:
            (expression,) = re.findall(rf"(?:^ +|[{{,] ){name}: ([\d_ <*]+?)(?:,| }})", source, re.MULTILINE)
        meaning = " ".join(line.strip().removeprefix("/// ") for line in comment.splitlines())
        meaning = re.sub(r"\[(`[^`]+`)\](\([^)]+\))?", r"\1", meaning)
        rows.append(f"| `{name}` | {shown(name, evaluate(expression, constants))} | {meaning} |")
    return "\n".join(rows)


def evaluate(expression: str, constants: dict[str, str]) -> int:
    """The value of an expression such as `64 * 1_024` or `1 << 20`, or of a sum of constants."""
    if "+" in expression:
        return sum(evaluate(constants[term.strip()], constants) for term in expression.split("+"))
    product, _, shift = expression.partition("<<")
    return math.prod(int(factor) for factor in product.split("*")) << int(shift or 0)


def shown(name: str, value: int) -> str:
    """The value in the largest unit that divides it."""
    words = name.lower().split("_")
    units = BYTE_UNITS if "bytes" in words else TIME_UNITS if "ms" in words else {"": 1}
    unit = next(unit for unit, size in units.items() if value % size == 0)
    return f"{value // units[unit]:,} {unit}".rstrip()
