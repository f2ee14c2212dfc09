from harness.medians import median_with_interval


def test_the_interval_of_a_median_has_the_ranks_of_the_sign_test():
    assert median_with_interval(list(range(100, 0, -1))) == (50.5, 40, 61)
    assert median_with_interval([3, 1, 2]) == (2, 1, 3)
