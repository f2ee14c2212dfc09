from agent import app

import rekindle.testing


def test_the_agent_calls_tools_and_streams_its_answer():
    report = rekindle.testing.simulate(app, "How warm are Oslo and Lisbon?", crash="everywhere")
    assert report.result == "Oslo has 12 °C. Lisbon has 18 °C."
    assert "".join(report.streams["assistant"]) == "Let me check. " + report.result
    assert [label for _, _, label in report.messages] == ["call", "results", "finish"]
