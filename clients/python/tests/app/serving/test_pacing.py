"""A worker asks for a confirmation before its window is full, or its frames would wait for ever."""

from rekindle.serving.pacing import PART_BYTES, Pacer


def test_the_frame_that_makes_a_renewal_due_takes_the_queue():
    pacer = Pacer()
    assert pacer.admit(PART_BYTES - 2) and pacer.admit(1)
    assert not pacer.needs_renewal
    assert not pacer.admit(2)
    pacer.add(1, b"{}", b"")
    assert pacer.take() and pacer.needs_renewal
    pacer.mark()
    assert pacer.admit(2)
