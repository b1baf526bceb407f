"""`trilith chaos inject run`: injects faults of all kinds at the same time.

At any time, at most one member, two chunk daemons and one API process have a fault, so that the others can keep
serving. No fault destroys the last intact replica of a chunk.

Adding a disk, or draining and removing one, must finish within 20 minutes. Replacing a disk must finish within 200
seconds. No new fault starts in the second half of either time limit, because continuous faults could keep any work from
finishing. The results count these periods as `suspensions`. A run needs about half a core to meet these deadlines.

Within five minutes after the last fault, the status must be `ok`, and `trilith check` must find no inconsistency.
Listings and usage must agree with the recorded operations, all garbage must be collected, and no process may have
exited without an injected fault. After a violation, `account.txt` in the cluster's folder lists the operations that
contradict each other, and `history.json` contains all operations.

To run several instances of `trilith chaos inject run` in parallel, give each one its own network namespace (`unshare
-n`, then `ip link set lo up`). Otherwise a new node of one run may bind the port of a process that another run has just
killed.
"""
