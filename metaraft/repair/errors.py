"""The error of a member that cannot repair its files."""

from cluster.errors import Corrupt

NOT_REPAIRED = "NotMended"
"""The code of that error. Earlier releases have published this spelling."""


def not_repaired_error(message: str) -> Corrupt:
    return Corrupt(NOT_REPAIRED, message)
