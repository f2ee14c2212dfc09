"""What ends a call early: a stop of the session, a cancelled caller, a timer of asyncio or the end of the worker."""
