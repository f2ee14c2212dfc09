"""Compares stopped workflows with the same programs in plain asyncio.

One interpreter runs each program twice, stopped at the same call: in plain asyncio with virtual time, and in Rekindle.
The judge compares the provider's ledgers. Programs mix cleanups, tasks, races and timeouts, and most are stopped at
some call. Those whose worker dies in a cleanup have no timer of asyncio.

The reference's answers become *gates*, which hold the real run, so the machine's speed decides nothing. A session's
timeout cannot be held, and a run that it reaches too early is repeated with a longer one.

The mode does not cover a step that outlasts `cancel_grace`, steps in threads, checkpoints, evictions, or a stop by
another role's failure.

TypeScript's seed 221 fails `lost`, because that SDK follows only the steps with a compensation after a caught failure
of `Promise.all`.
"""
