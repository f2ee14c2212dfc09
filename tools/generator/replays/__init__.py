"""Compares each replay of a workflow whose timers race its calls with the first run.

In Python, programs with odd seeds race steps against timers of asyncio: `wait`, `as_completed`, `wait_for`, `shield`,
nested timeouts and polling loops, in task groups and with checkpoints. Some crash after a wait was withdrawn. The
client sends each signal only after an eviction. The judge accepts any course of the first run. Each replay must repeat
it with its times and random values, no wait may end without its signal, and exactly the lost results must be
compensated or listed.

Some programs branch on a clock that the SDK does not repeat, so that their replay skips its open wait. They may pause,
but no step of the new branch may act. No other program may pause, including those that skip a timer which is due.

The other programs, and all in TypeScript, read every clock and generator before their loop and around steps, outputs,
crashes, waits and checkpoints. The client rewinds, forks or repairs three quarters of them. The rules require:

* `replay`: each operation gets the same values in every instance, except past the line of a rewind, fork or repair.
* `uuid`, `draw`: no UUID is drawn by two operations, or goes to two effects.
* `twice`, `status`: no step has two effects that stay, and no session pauses.
"""
