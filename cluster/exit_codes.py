"""Exit codes: of the roles, for the supervisor, and of the commands, for scripts.

The role codes follow sysexits.h, so that init systems understand them too.
"""

from enum import IntEnum


class RoleExit(IntEnum):
    """Exit codes of a role."""

    DONE = 0  # ended by SIGTERM or SIGINT, in order
    INTERNAL = 70  # EX_SOFTWARE: a defect or a lost peer; restart
    AGAIN = 75  # EX_TEMPFAIL: restart at once; the next start has work to do (install a snapshot, report a lost disk)
    DISK = 74  # EX_IOERR: journal or database failed; never restarted, an operator must act
    CONFIG = 78  # EX_CONFIG: wrong configuration or folder; never restarted


NOT_RESTARTED = frozenset({RoleExit.DISK, RoleExit.CONFIG})
"""Exit codes that a restart would only repeat. A process that a signal killed is restarted, because one request that
crashes a process must not stop it for good. A member checks its last crash itself (`metaraft.server.crash_marker`)."""


class CommandExit(IntEnum):
    """Exit codes of the `trilith` command."""

    OK = 0
    REFUSED = 1  # the request is wrong or not allowed
    USAGE = 2  # the command line is wrong (click's own code)
    NOT_FOUND = 3  # no such bucket, key or file
    UNAUTHORISED = 4  # no keys, wrong keys, or not allowed
    UNAVAILABLE = 5  # it did not happen; try again
    UNKNOWN = 6  # it may have happened
    CORRUPT = 7  # bytes did not match their checksum
    INCOMPLETE = 8  # done, but something is missing, which the output names
    INTERRUPTED = 130  # Ctrl-C
    BROKEN_PIPE = 141  # the reader of the output closed the pipe
