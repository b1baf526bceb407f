"""The cache-warming request, which makes an edge fetch a range of an object without sending it to the client.

It is an ordinary signed GET with an additional header. The edge responds with 204 once it has the data.
"""

from cluster.limits import MIB

WARM_HEADER = "x-trilith-warm"

WARM_BYTES_MAX = 32 * MIB
"""The maximum size of one warming request. It finishes within a client's timeout of a minute, even at 10 Mbit/s."""
