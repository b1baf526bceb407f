"""The part `quick` has a sample of each matrix, and some tests of each folder."""

import pytest

from tests.parts import SLOW_FILES, parts_of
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


def test_each_folder_with_slow_files_keeps_quick_ones(request):
    for name in SLOW_FILES:
        file = request.config.rootpath / name
        assert file.exists(), f"remove {name} from tests/slow_files.txt"
        others = {str(one.relative_to(request.config.rootpath)) for one in file.parent.glob("test_*.py")}
        assert others - SLOW_FILES, f"`make test` has no test of {file.parent}"
