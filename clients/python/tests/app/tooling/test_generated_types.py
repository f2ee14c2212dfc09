"""The payload types of generated states."""

from rekindle.codegen import generate
from rekindle.machines import project
from rekindle.testing import run


def test_lists_and_dicts_need_no_definition(make_app):
    app = make_app("go(list, dict) from b to a;")
    app.external("b")
    states = {"__name__": __name__}
    exec(generate(project(app.protocol, None, []), "test.scr", "decimal"), states)

    @app.role()
    @states["a"]
    async def a(state):
        message = await state.receive()
        return message.then.done(message.payload)

    assert run(app, signals=[("b", "go", [[1], {"a": 2}])]) == [[1], {"a": 2}]
