from training import app

from rekindle.testing import run


def test_the_model_learns_the_species():
    result = run(app)
    assert (result["correct"], result["of"]) == (339, 342)


def test_the_weights_depend_neither_on_crashes_nor_on_the_number_of_trainers():
    expected = run(app, 2, sizes={"trainer": 2}, crash="everywhere")
    assert [run(app, 2, sizes={"trainer": size}) for size in (1, 5, 20)] == [expected] * 3
