"""Programs as source files, which are edited between a kill or a wait and the replay.

A seed gives the source of a workflow, a stop and an edit. The old code runs to its stop, which is a wait or a step
before or after its effect. The harness then kills the worker, edits the source, runs a trial, and makes the new code
replay the session whatever the verdict was.

Edits are harmless, such as comments and a minified rebuild, or change calls, arguments or recorded classes, with and
without `ctx.patched`. Some programs have no edit, and vary only in timing. TypeScript has no declared fields at run
time without a parser, so there the fields of results, errors and checkpoints are renamed only under a patch.
"""
