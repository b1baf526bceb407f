"""Each case of a matrix is in the sample or among the exhaustive tests."""

import pytest

from tests.parts import parts_of
from tests.samples import sample_of


@pytest.mark.sample("b", every=3)
@pytest.mark.parametrize("case", list("abcde"))
def test_the_quick_part_has_the_sample_and_the_exhaustive_part_the_rest(request, case):
    assert parts_of(request.node) == ["quick" if case in "abd" else "exhaustive"]


@pytest.mark.sample("b", rest="soak")
@pytest.mark.parametrize("case", list("ab"))
def test_a_sweep_is_whole_only_in_the_soak(request, case):
    assert parts_of(request.node) == ["quick" if case == "b" else "soak"]


@pytest.mark.parametrize("named", [(), ("a", "renamed")])
def test_an_empty_sample_or_an_unknown_case_is_refused(named):
    with pytest.raises(ValueError, match="must be some of the cases"):
        sample_of(["a", "b"], *named)
