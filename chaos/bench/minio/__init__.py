"""Runs the same workloads on Trilith and on MinIO, using MinIO's own client library.

Both stores keep running, and receive load in alternating rounds, because single rounds differ by 20 % or more. The
objects that a workload reads are written and read once before its first round. A fast path stays in the product only
if it gains at least 5 % here over a copy without it.

The cores are saturated in nearly all rows, so CPU time limits the speed, and `--perf` breaks it down by cause:

* A small request is a few hundred short Python calls. The mixed workload costs more than its parts, because most of
  its clients wait for a write, so fewer requests share a batch or a log entry.
* A large PUT spends 60 % of its time on SHA-256 and MD5, which every S3 store computes. On three hosts it is written
  three times, and passes five times each through BLAKE3 and TLS.
* A large GET is copied and verified, because sending straight from the file could send unverified bytes. One API
  process cannot keep two cores busy, so such a load is slower until the server has started a second one.
* A GET of erasure-coded data fetches two thirds of its bytes from other hosts, so they pass through TLS twice.
* The leader's busiest thread serves all hosts. Most of its cost is per log entry, so a PUT gets cheaper when more
  clients share an entry.

With more cores, the server starts more API processes, and the members and chunk daemons get cores of their own.
"""
