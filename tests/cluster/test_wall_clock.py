"""The wall clock counts as synchronized when `timedatectl` says so."""

import ctypes
from types import SimpleNamespace

import pytest

from cluster import wall_clock

TIME_OK, TIME_ERROR = 0, 5


@pytest.mark.parametrize(
    ("result", "error_us", "is_synchronized"),
    [
        pytest.param(TIME_OK, 20_000, True, id="timesyncd"),
        pytest.param(TIME_ERROR, 20_000, True, id="chrony without rtcsync"),
        pytest.param(TIME_ERROR, 16_000_000, False, id="no daemon"),
        pytest.param(-1, 0, False, id="a forbidden call"),
    ],
)
def test_the_maximum_error_decides(monkeypatch, result, error_us, is_synchronized):
    def adjtimex(state):
        fields = ctypes.cast(state, ctypes.POINTER(ctypes.c_long))
        assert fields[0] == 0  # the call sets nothing
        fields[3] = error_us
        return result

    monkeypatch.setattr(wall_clock, "libc", SimpleNamespace(adjtimex=adjtimex))
    assert wall_clock.is_wall_clock_synchronized() is is_synchronized
