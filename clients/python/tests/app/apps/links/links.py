"""A nondeterministic role that asks an external one through a link, once for each file in a directory."""

import os
from dataclasses import dataclass
from pathlib import Path

import rekindle

PROTOCOL = """global protocol Ask(role shop, role manager) {
  rec Next {
    choice at shop {
      pay_out(Any) from shop to manager;
      choice at manager { approve() from manager to shop; }
      or { send_back(Change) from manager to shop; }
      or { remark(Text) from manager to shop; }
      or on signal skip { skipped() from manager to shop; }
      continue Next;
    } or { bye() from shop to manager; }
  }
}"""
app = rekindle.App("links", protocol=rekindle.Protocol(PROTOCOL))
app.external("manager")


@dataclass
class Change:
    cents: int
    reason: str = ""


@rekindle.step(idempotent=True)
def mail(directory: str, url: str) -> None:
    with Path(directory, "mail").open("a") as file:
        file.write(f"{url}\n")


@rekindle.step(readonly=True)
def note(label: str) -> None: ...


@app.role(deterministic=False)
async def shop(ctx: rekindle.Context, job: dict) -> list:
    """The file `question` replaces the job's questions, so that a restart may ask something else."""
    Path(job["directory"], "pid").write_text(str(os.getpid()))
    other = Path(job["directory"], "question")
    answers = []
    for question in [other.read_text()] if other.exists() else job["questions"]:
        await mail(job["directory"], await ctx.link("manager", "pay_out", question))
        answer = await ctx.receive("manager")
        await note(answer.label)
        answers.append([answer.label, answer.payload])
    await ctx.send("manager", "bye")
    return answers
