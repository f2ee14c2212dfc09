"""Commands, flags, their values and their environment variables.

The baseline's facts come from `--help`. A fact that `--help` no longer shows is tried on the argument parser, so a hidden
alias counts as present.
"""

import re
from collections.abc import Iterator
from pathlib import Path

from ..scratch import Scratch, scratch

_ENTRY = re.compile(r"^(?:  -(\w), --|      --)([\w-]+)(\[?[ =]<)?|^  [<\[][A-Z]", re.MULTILINE)
_FLAG_FACT = re.compile(r"rekindle ?(.*): (?:option (-\S+)(?: accepts (.+))?|switch (-\S+))")
_MOST_REQUIRED_FLAGS = 3


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """The facts in the help of the binary's commands, and those of `recorded` that its parser confirms."""
    with scratch(binary) as cluster:
        pending = {"", *(fact.partition(":")[0].removeprefix("rekindle").strip() for fact in recorded)}
        seen: set[str] = set()
        facts: set[str] = set()
        while pending:
            command = pending.pop()
            seen.add(command)
            shown = cluster.run(*command.split(), "--help")
            if shown.returncode == 0:
                facts.update(f"{f'rekindle {command}'.strip()}: {fact}" for fact in _facts(shown.stdout))
                pending |= {f"{command} {name}".strip() for name in _subcommands(shown.stdout)} - seen
        facts |= {fact for fact in recorded - facts if _parser_confirms(cluster, fact)}
    # Global flags are stated once.
    inherited = {fact.removeprefix("rekindle") for fact in facts if re.match("rekindle: (option|switch|reads)", fact)}
    return {
        fact
        for fact in facts
        if fact in recorded or fact.startswith("rekindle:") or fact[fact.index(":") :] not in inherited
    }


def _subcommands(text: str) -> Iterator[str]:
    section = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    yield from (name for name in re.findall(r"^  ([\w-]+)", section, re.MULTILINE) if name != "help")
    for aliases in re.findall(r"\[alias(?:es)?:\s+([^]]+)]", section):
        yield from re.split(r",\s+", aliases)


def _facts(text: str) -> Iterator[str]:
    yield "exists"
    yield from _arity(re.findall(r"^Usage: (.*)", text, re.MULTILINE)[0])
    entries = list(_ENTRY.finditer(text))
    for entry, end in zip(entries, [*(entry.start() for entry in entries[1:]), len(text)], strict=True):
        short, long, takes_value = entry.groups()
        description = text[entry.end() : end]
        yield from (f"reads ${name}" for name in re.findall(r"\[env:\s+(\w+)=", description))
        if long is None:
            yield from (f"an argument accepts {value}" for value in _values(description))
            continue
        kind = "option" if takes_value else "switch"
        yield f"{kind} --{long}"
        if short:
            yield f"{kind} -{short}"
        yield from (f"option --{long} accepts {value}" for value in _values(description))


def _values(description: str) -> list[str]:
    if inline := re.search(r"\[possible\s+values:\s+([^]]+)]", description):
        return re.split(r",\s+", inline[1])
    return re.findall(r"^ +- ([\w-]+)", description.partition("Possible values:")[2], re.MULTILINE)


def _arity(usage: str) -> Iterator[str]:
    """Facts that are lost when a command requires more than before, or accepts fewer arguments."""
    usage, flags = re.subn(r"--[\w-]+ <[^>]+>", "", usage.replace("[OPTIONS]", ""))
    yield from (f"requires at most {count} flag(s)" for count in range(flags, _MOST_REQUIRED_FLAGS))
    required = usage.count("<")
    yield from (f"accepts {count} argument(s)" for count in range(required, required + usage.count("[") + 1))
    if "..." in usage:
        yield "accepts any number of arguments"


def _parser_confirms(cluster: Scratch, fact: str) -> bool:
    if not (parts := _FLAG_FACT.fullmatch(fact)):
        return False
    command, option, value, switch = parts.groups()

    def errors(flag: str) -> str:
        # With `--help` the command is parsed up to there, and never run.
        done = cluster.run(*command.split(), flag, "--help")
        return "" if done.returncode == 0 else done.stderr

    if switch:
        return not errors(switch)
    if value:
        return not errors(f"{option}={value}")
    return not re.search("unexpected (argument|value)|unrecognized subcommand", errors(f"{option}=1"))
