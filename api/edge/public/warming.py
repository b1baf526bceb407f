"""The request that has an edge fetch a range of an object without sending it.

It is an ordinary signed GET with an additional header. The edge responds 204 once it has the bytes.
"""

from cluster.limits import MIB

WARM_HEADER = "x-trilith-warm"

WARM_BYTES_MAX = 32 * MIB
"""What one request fetches: within a client's timeout of a minute, even at 10 Mbit/s."""
