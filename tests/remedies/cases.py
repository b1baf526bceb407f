"""A case causes a problem under a seed, runs the command that the status prints, and sees the problem end."""

import pytest

from tests.driver import Site


def repairs(_file, text, command):
    """Make a test from a function that gets a `Site`, and calls its `follow`. The state must then become `ok`.

    The arguments are the file of `api/operator/status` that reports the problem, words of the problem's text that
    stand in that file, and the first words of its command.
    """

    def decorate(scenario):
        def test():
            scenario(site := Site((text, command)))
            assert site.has_followed
            site.wait_ok()

        return pytest.mark.simulated(test)

    return decorate
