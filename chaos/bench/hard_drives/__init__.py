"""Compares `trilith server` with `minio server` on emulated hard drives: `trilith chaos measure hard-drives`.

It needs root, Linux 6.2 with FUSE and loop devices, a memory cgroup, and 8 GB for the content of the drives.

Each drive is a loop device with a real file system. Below it, `chaos/bench/hard_drives/emulator.c` delays each command
as a SATA drive would: 7,200 rpm, seeks of 1 to 15 ms, 180 MB/s, 32 queued reads, read-ahead, and a write cache of 32
MiB that each flush drains.

The main figure is the **busy time**: the modelled time of seeks, rotation and transfers for one operation, summed over
the drives. It depends less on the machine's CPU than the rate does. It includes the store's background work during the
row and a final sync of the file system, but not work that the store postpones beyond the row.

* `put64k_c16` and similar: PUTs of 64 KiB to random keys by 16 clients, for five seconds
* `parts64M_c4`: multipart uploads in parts of 8 MiB
* `get1M_c16` and similar: cold GETs of up to 150 different objects
* `head_c16`, `coldput64k_c16`, `delete_c16`, `list1000_c1`: cold requests among 10,000 random keys in 256 folders
* `start`: a start on newly mounted drives, until the first successful request
* `stall15`, `stall30`: PUTs by four clients while all drives need 15 or 30 s to wake up
* `staggered`: the same while four drives wake up after 8, 16, 24 and 32 s
* `stall_one`: HEADs while one of four drives stalls for 20 s under PUTs and GETs

Before a cold row, the kernel evicts everything that it has cached for the store's cgroup. Caches inside the store's
processes remain.

The model has no slower inner tracks, shingled recording or media cache, and has not been compared with a real drive.
The data fills only a small part of each drive, so seeks are shorter than on a full drive.
"""
