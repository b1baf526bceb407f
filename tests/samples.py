"""A pytest plugin for large matrices: `make test` runs a fixed sample of their cases, and `make test-full` the others.

`@pytest.mark.sample(every=4)` keeps the first case and every fourth after it. `@pytest.mark.sample("a", "b")` keeps
the cases with these ids, and both forms can be combined. All other cases get the marker `exhaustive`. A sweep that is
too large for `make test-full` adds `rest="soak"`, and is then whole only in `make soak`.
"""

import pytest


def sample_of(ids, *named, every=None):
    """The ids in the sample. Raises ValueError if a name is not an id, or if the sample is empty."""
    sample = {*named, *(ids[::every] if every else ())}
    if not sample or not sample.issubset(ids):
        raise ValueError(f"the sample {sorted(sample)} must be some of the cases {ids}")
    return sample


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    """This hook gets all cases of one function, so the sample does not depend on which tests are selected."""
    cases = yield
    if isinstance(cases, list) and (marker := cases[0].get_closest_marker("sample")):
        options = {"rest": "exhaustive", **marker.kwargs}
        rest = options.pop("rest")
        sample = sample_of([case.callspec.id for case in cases], *marker.args, **options)
        for case in cases:
            if case.callspec.id not in sample:
                case.add_marker(rest)
    return cases
