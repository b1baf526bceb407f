"""The exit codes of node processes, which the supervisor reads, and of commands, which scripts read.

The codes of node processes follow sysexits.h, so that init systems understand them too. The comment after each code
is its text in docs/reference/errors.md.
"""

from enum import IntEnum


class RoleExit(IntEnum):
    """Exit codes of a node process: a member, chunk daemon, API process or steward."""

    DONE = 0  # clean shutdown after SIGTERM or SIGINT; restarted, unless a `trilith` command stopped it
    INTERNAL = 70  # EX_SOFTWARE: a bug, a lost peer or too little free space; the supervisor restarts the process
    AGAIN = 75  # EX_TEMPFAIL: restart immediately, such as to install a snapshot or report a lost disk
    DISK = 74  # EX_IOERR: journal, database or drive failed; never restarted, an operator must act
    CONFIG = 78  # EX_CONFIG: wrong configuration or folder; never restarted


NOT_RESTARTED = frozenset({RoleExit.DISK, RoleExit.CONFIG})
"""The exit codes after which the supervisor does not restart a process, because it would fail again.

A process that was killed by a signal is restarted, because one request that crashes a process must not stop it
permanently. A member checks the cause of its last crash itself (`metaraft.server.crash_marker`).
"""


class CommandExit(IntEnum):
    """Exit codes of the `trilith` command."""

    OK = 0  # success
    REFUSED = 1  # the request is wrong or not allowed
    USAGE = 2  # the command line is wrong
    NOT_FOUND = 3  # no such bucket, key or file
    UNAUTHORISED = 4  # no keys, wrong keys, or not allowed
    UNAVAILABLE = 5  # the operation did not happen; try again
    UNKNOWN = 6  # the operation may or may not have happened
    CORRUPT = 7  # bytes did not match their checksum
    INCOMPLETE = 8  # finished, except for the items that the output lists
    INTERRUPTED = 130  # interrupted with Ctrl-C
    BROKEN_PIPE = 141  # the reader of the output closed the pipe
