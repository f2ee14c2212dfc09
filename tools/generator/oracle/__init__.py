"""The transparency oracle: compares the outside world with one run without failures.

Its programs are plans, in which each execution of a round takes another variant. The judge sees only the ledger that
the steps write, and what the client was told.

Plans mix steps of all three classes, waits, callbacks, children and pools with complications, kills of workers, agents
and leaders, and an operator's commands. Providers refuse, fail with an unclear error or lose their replies, before
or after they act. The role itself may repeat a step that has failed or timed out.

In Python, every third plan is deterministic and repairs one step. The operator gives it a receipt that no step has
returned, after it has succeeded or failed, or while it is in doubt. The judge puts that receipt in the place of the
step's own effect, and applies all rules to the rewritten ledger. In some of these plans the step's error is uncaught
and the roles have one restart, so any failure may pause the session. The operator then does what the hint says: checks
the ledger, and resumes, cancels, rewinds to the step or to its lock, or supplies a result.

A run ends with a table of the programs in which each feature and each fault both occurred. Plans choose their own
`on_orphan` and `commit`.
"""
