"""Runs the entire real product on simulated machines, with faults and checks. Only its own `__main__` may import this
package.

Some seeds run variants of the scenario:

* `growth` applies to a quarter of the seeds with four drives. The server starts with fewer drives, and the others are
  added during the faults. Some growths are cancelled. Once the status is `ok`, one drive is wiped.
* `removal` applies to another quarter. The owner removes a drive during the faults, and often cancels the removal. A
  drive is wiped as soon as the status says that it was taken out.
* `wrong-removal` loses a drive, and the owner tries to remove another one. That removal must not begin.
* `unequal-drives` gives the four drives sizes between 20 GiB and 4,000 GiB.
* `hard-drives` applies to half of the seeds. Members use checkpoints, and chunk daemons pack larger chunks.
* `rest` applies to a quarter of the seeds with three hosts. After the clients have stopped and the cluster has become
  idle, one host comes back with empty drives.

While seed N runs, its drives are in `/dev/shm/trilith-seed-N`. Most faults start just before a call to a drive,
preferably a rare one. Each seed also runs up to two clients of `chaos.combined`.

Half of the seeds end with one of the following disasters. Afterwards, the clients read their objects again.

* `backup`: The power fails immediately after a full backup has succeeded. The backup is then restored onto empty
  drives. In half of these seeds, deleted objects are first restored from an earlier backup run, and a bit is flipped in
  a file of that run.
* `other-drives`: A server's full backup is restored onto one to six unequal drives. The server must start there, accept
  a new bucket, and heal.
* `recovery`: Two of three hosts are lost, or all members of a single host. `trilith recover` runs on what is left.
* `self-repair`: On a server with one folder, an object that no client uses is damaged in the database or in the
  journal. The server is only restarted, and must repair itself.
* `salvage`: On a server with one folder, an object that no client uses is damaged in all copies of the metadata.
  `trilith recover` runs on that folder.

A quarter of the seeds also have a standby. Its link is slow and breaks, its processes are killed, and its host loses
power, also during a promotion:

* `forced-promotion`: The standby is cut off and promoted at a random moment. The hash of its rows must be one that the
  primary had at that log entry. Every object must be readable, and every bucket must accept a write.
* `planned-promotion`: The standby is promoted at the end of the seed, while a client writes. It must also have every
  acknowledged object, and the old primary must refuse reads.

During the recovery, a simulated operator does what a real operator would have to do. It restarts a server after a
failed sync, moves the folder of a fork away, and replaces a host's member that is corrupt or comes from a fork.

The simulation has these limits:

* Computation takes no virtual time, and threads switch only where the code waits.
* Reads never hang, and damaged metadata never crashes LMDB. Torn LMDB pages are tested by `trilith chaos inject
  crash-states` instead.
* Clients use plain HTTP. No seed includes an edge, a message broker, a second release, or a process that the supervisor
  starts by forking itself.
* Timings are shortened. Garbage collection waits 4 seconds (`horizon_s`), and a scrub takes 30 seconds. Most seeds with
  three members use a heartbeat interval of 0.3 seconds.

The additional clients use erasure coding, encryption or replication, follow a change feed, read inventories, make full
backups, share content between keys, change a bucket's coding, or send large bodies. A fault that waits for an event
which never occurs is left out of the report. The digest and the trace of a seed go to standard error.

`--coverage` shows that the seeds execute most lines of the journal, the member, the data path, the chunk store and the
steward, fewer of backup, recovery and automatic repair, and only a small part of S3.
"""
