from paxos import Election, app

from rekindle.testing import simulate


def elect(delays, **options):
    report = simulate(app, Election(["red", "blue"], delays), **options)
    assert report.outputs["proposer[1]"] == report.outputs["proposer[2]"] == [report.result]
    return report


def test_duelling_proposers_agree():
    assert elect({}, crash="everywhere").result == "blue"


def test_a_late_proposer_adopts_the_chosen_value():
    assert elect({"proposer[2]": 1}).result == "red"


def test_two_acceptors_decide_while_the_third_is_away():
    messages = elect({"acceptor[1]": 3600}).messages
    last_decision = max(at for at, (_, _, label) in enumerate(messages) if label == "done")
    assert "acceptor[1]" not in [sender for sender, _, _ in messages[:last_decision]]
