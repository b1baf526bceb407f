"""Each case of a matrix is in the sample or among the exhaustive tests."""

import pytest

from tests.parts import runs_in
from tests.samples import sample_of


@pytest.mark.sample("b", every=3)
@pytest.mark.parametrize("case", list("abcde"))
def test_the_quick_part_has_the_sample_and_the_exhaustive_part_the_rest(request, case):
    assert runs_in("quick", request.node) == (case in "abd")
    assert runs_in("exhaustive", request.node) == (case in "ce")


@pytest.mark.parametrize("named", [(), ("a", "renamed")])
def test_an_empty_sample_or_an_unknown_case_is_refused(named):
    with pytest.raises(ValueError, match="must be some of the cases"):
        sample_of(["a", "b"], *named)
