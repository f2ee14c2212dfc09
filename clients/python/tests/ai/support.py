"""Short forms for scripts and apps."""

from mock_model import Reply

import rekindle


def calling(*calls):
    """A model that makes one call in each turn, and then answers with the results."""
    return lambda it: (
        Reply("", [calls[len(it.results)]]) if len(it.results) < len(calls) else Reply("|".join(it.results))
    )


def workflow(function):
    """Makes `function` the workflow `main` of a new app."""

    async def main(ctx):
        return await function(ctx)

    return rekindle.App("test").workflow(main)
