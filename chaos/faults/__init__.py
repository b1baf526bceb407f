"""Injects faults into the real processes of a cluster, one kind of fault at a time.

All clients put, get, list and delete the same 40 keys, and retry nothing. A write without a response may or may not
have taken effect, but one that failed with a 503 other than `OutcomeUnknown` must not have. The results have these
fields:

* `silence_s`: time from the fault until the first acknowledgement of a write that started after the fault
* `gap_s`: longest time without any acknowledgement, between this fault and the next
* `terms`: Raft terms per fault; killing a leader should cost one term
* `served_share`: share of 0.25 s intervals with an acknowledged write, from a fault until full recovery
* `unled_s`, `led_share`: time without a working leader, and share of time with one, while a majority can communicate
* `run_led_share`: `led_share` over the entire run; more meaningful, because an election takes up most of a short fault
* `stepped_down_s`: time for which a leader without a majority still considered itself the leader
* `whole_again_s`: time from a fault until all members follow one leader
* `recovered_s`: time from a fault until everything is repaired
* `refused_s`: time from the disk becoming full until the first 507
* `resumed_s`: time from space being freed until the first successful write
* `deletes_taken`: number of deletes that the cluster accepted while the disk was full
* `before_p99_ms`, `paused_p99_ms`: write latency before a pause, and during the pause except for its beginning

The faults have these limits:

* `net` injects faults with proxies between TCP endpoints. A stopped link keeps its connections and delivers their data
  late. A cut link resets its connections. Individual packets are not dropped or reordered, because TCP would hide that.
* The fault `one-way` drops messages instead of packets, because a TCP connection that loses all packets in one
  direction stalls in both directions.
* In `net damage`, the corrupt data is detected by TLS. Unix sockets are not tested, because only the kernel could
  corrupt their data.
* Network delays of a second are not tested. An election needs two round trips, and times out after one second
  (`election_timeout_max_s`).
* `clock` changes the wall clock that Python's `time` module returns in the members (`chaos.harness.clock_offset`). The
  monotonic clock is unchanged, as it is when a machine's clock is set.
"""
