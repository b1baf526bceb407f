"""The pauses of a backoff."""

from trilith._backoff import Backoff


def test_the_pause_doubles_up_to_its_limit():
    assert [Backoff(0.5, 3).delay_after_failures(failures) for failures in (0, 1, 2, 3, 4, 10**6)] == [
        0,
        0.5,
        1,
        2,
        3,
        3,
    ]
    assert Backoff(5, 3).delay_after_failures(1) == 3
