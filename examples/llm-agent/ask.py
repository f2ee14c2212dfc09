"""Asks the agent a question and prints its tokens as they arrive."""

import sys

import rekindle

with rekindle.Client() as client:
    handle = client.start("agent", " ".join(sys.argv[1:]))
    for event in handle.stream("assistant"):
        print("\n[retracted]\n" if event.retracted else event.value, end="", flush=True)
    print(f"\nanswer: {handle.result()}")
