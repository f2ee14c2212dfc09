"""Single-decree Paxos (Lamport, "Paxos Made Simple"). Proposers compete, and each waits for two of three acceptors."""

from dataclasses import dataclass, field

import rekindle


@dataclass
class Election:
    values: list[str]
    """One for each proposer."""
    delays: dict[str, float] = field(default_factory=dict)
    """The seconds for which a role, such as `acceptor[3]`, is away at the start."""


@dataclass
class Proposal:
    ballot: int = 0
    value: str = ""


@dataclass
class State:
    """An acceptor answers every request with this."""

    promised: int = 0
    accepted: Proposal = field(default_factory=Proposal)


app = rekindle.App("paxos")


@app.role("proposer", count=2)
async def proposer(ctx: rekindle.Context, election: Election) -> str:
    """Emits and returns the chosen value."""
    size = ctx.size("proposer")
    if len(election.values) != size or ctx.size("acceptor") != 3:
        raise rekindle.TerminalError(f"the election needs 3 acceptors, and a value for each of {size} proposers")

    async def ask(label: str, request: int | Proposal) -> list[State]:
        await ctx.send("acceptor[*]", label, request)
        return [reply.payload for reply in await ctx.gather("acceptor", State)]

    await ctx.sleep(election.delays.get(f"proposer[{ctx.index}]", 0))
    # No two proposers use the same ballot.
    ballot = ctx.index
    while True:
        states = await ask("prepare", ballot)
        if all(state.promised == ballot for state in states):
            latest = max((state.accepted for state in states), key=lambda proposal: proposal.ballot)
            proposal = Proposal(ballot, latest.value if latest.ballot else election.values[ctx.index - 1])
            if all(state.accepted == proposal for state in await ask("accept", proposal)):
                await ctx.send("acceptor[*]", "done")
                await ctx.output(proposal.value)
                return proposal.value
        # A random pause ends a duel in which each proposer preempts the other.
        await ctx.sleep(ctx.random.uniform(0.01, 0.1))
        ballot += size


@app.role("acceptor", count=3)
async def acceptor(ctx: rekindle.Context, election: Election) -> None:
    """Needs no stable storage of its own, because a replay restores its state."""
    await ctx.sleep(election.delays.get(f"acceptor[{ctx.index}]", 0))
    state, active = State(), ctx.size("proposer")
    while active:
        message = await ctx.receive(type={"prepare": int, "accept": Proposal})
        if message.label == "prepare":
            state.promised = max(state.promised, message.payload)
            await ctx.send(message.sender, "promise", state)
        elif message.label == "accept":
            if message.payload.ballot >= state.promised:
                state = State(message.payload.ballot, message.payload)
            await ctx.send(message.sender, "accepted", state)
        else:
            active -= 1
