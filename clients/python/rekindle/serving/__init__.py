"""Hosts roles in the user's own process, over outbound connections to the agents.

| thread | runs |
|---|---|
| the caller's event loop | async steps, after `async with` |
| `rekindle-roles` | the roles, on a loop that the SDK can inspect |
| `rekindle-step` | synchronous steps |
| `rekindle-agent`, one for each agent | the handshake and the lease, which no code of the app can block |
| `rekindle-worker` | registration, the search for agents, and the shutdown |
"""
