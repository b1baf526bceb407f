"""The number of examples of property tests: a tenth in the gate, all in `make test-full` and `make soak`."""

from hypothesis import HealthCheck, settings

ALL = 100

_common = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])  # durations depend on the machine
settings.register_profile("quick", _common, max_examples=ALL // 10, derandomize=True)  # the same ones each time
settings.register_profile("thorough", _common, max_examples=ALL, derandomize=True)
settings.register_profile("soak", _common, max_examples=ALL, derandomize=False, database=None)


def examples(count: int) -> int:
    """The share of `count` examples that the current profile runs."""
    return max(1, count * settings().max_examples // ALL)
