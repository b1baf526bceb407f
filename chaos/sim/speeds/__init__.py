"""A simulated cluster whose disks, links and processors take time. It measures the duration of a repair and its effect
on clients.

The stewards, the state machine, and the limits on disk time and bandwidth are the real code, with default settings.

Each host has twelve disks and one steward, except that a cluster with only twelve disks is spread over three hosts.
Every disk, network link and core serves one request at a time, in order of arrival (`chaos/sim/speeds/`).

The speed of the hardware is assumed. A disk makes 150 seeks or transfers 200 MB per second, and has no cache. A host
has a 10 Gbit/s link. The CPU times for TLS, hashing, decoding, planning, scanning rows and applying an overwrite are
measured. The other times in `chaos/sim/speeds/` are assumed.

The model's full disk has 17 million files of mixed sizes, with a total of 14 TB. Clients overwrite 4 % of such a disk
each day, and send two GETs for each PUT. This keeps each disk busy for about a third of the time. Client latency
includes the disks, the network and the metadata commit, but not the API process. No scrub runs, because the scrub
pauses during a repair.

The simulated disk has far fewer than 17 million files, and the total time is extrapolated from the repair rate. The
steward's search reads as many metadata rows for each lost file as it would in a full cluster. The measurement ends when
every chunk has all its replicas or fragments again. It includes the 15 minutes until the disk counts as absent, but not
the replica scan that follows, or moving the files to their final disks.

The time until the first copy does not grow with the number of chunks. With three hosts, the files of the lost disk can
go only to the other disks of the same host, which then limit the repair.
"""
