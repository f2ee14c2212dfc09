"""The committed record of the baseline, and its comparison with a build."""

from collections.abc import Callable
from pathlib import Path

from .surfaces import apps, attached, behaviour, cli, files, protobuf, python_sdk, sql, typescript_sdk, workflows

DIRECTORY = Path(__file__).parent / "baseline"
SURFACES: dict[str, Callable[[Path, set[str]], set[str]]] = {
    "cli": cli.observe,
    "protobuf": protobuf.observe,
    "python-sdk": python_sdk.observe,
    "typescript-sdk": typescript_sdk.observe,
    "files": files.observe,
    "behaviour": behaviour.observe,
    "apps": apps.observe,
    "workflows": workflows.observe,
    "attached": attached.observe,
    "sql": sql.observe,
}
# An optional key of a live session can depend on the moment of the query. A fact is recorded if every run shows it, and
# holds if any run does.
_RECORDING_RUNS = {"behaviour": 8, "apps": 4, "workflows": 4, "attached": 4}
_CHECKING_RUNS = {"behaviour": 3, "apps": 3, "workflows": 3, "attached": 3}


def load(surface: str) -> set[str]:
    """The recorded facts of a surface."""
    return set((DIRECTORY / f"{surface}.txt").read_text().splitlines())


def extend(surface: str, binary: Path) -> None:
    """Adds the facts of a release to the record. Nothing is ever removed from it."""
    path = DIRECTORY / f"{surface}.txt"
    known = load(surface) if path.exists() else set()
    facts = set.intersection(*(SURFACES[surface](binary, known) for _ in range(_RECORDING_RUNS.get(surface, 1))))
    path.write_text("".join(f"{fact}\n" for fact in sorted(known | facts)))


def check(surface: str, binary: Path) -> list[str]:
    """Describes each recorded fact that does not hold for the binary."""
    recorded = load(surface)
    observed: set[str] = set()
    for _ in range(_CHECKING_RUNS.get(surface, 1)):
        observed |= SURFACES[surface](binary, recorded)
        if recorded <= observed:
            break
    return breaks(recorded, observed)


def breaks(recorded: set[str], observed: set[str]) -> list[str]:
    """The lost facts, each with the new fact about the same subject if there is exactly one."""
    added: dict[str, list[str]] = {}
    for fact in observed - recorded:
        subject, _, statement = fact.partition(": ")
        added.setdefault(subject, []).append(statement)
    described = []
    for fact in sorted(recorded - observed):
        instead = added.get(fact.partition(": ")[0], [])
        described.append(f"{fact} (now: {instead[0]})" if len(instead) == 1 else fact)
    return described
