"""The runtime that hosts role instances and speaks worker protocol 2. It needs only the standard library.

Each layer imports only those to its left: `transport`, `replay`, `steps`, `diagnostics`, then `instance` and its host.
"""
