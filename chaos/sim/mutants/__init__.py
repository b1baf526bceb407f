"""Mutants: deliberately planted bugs, each of which removes one rule of the product. A simulator must find each of
them.

If random faults seldom exercise a rule, the mutant specifies a scenario or fault for its seeds. If Trilith enforces a
rule in two places, the mutant removes both checks.

`trilith chaos simulate sim` does not run the code that deals with LMDB, threads and trio. Four rules depend on that
code, so their mutants do not prove that the real code follows them. These tests cover the four rules instead:

* votes and responses are sent only after the sync: `tests/metaraft/server/test_ready_loop.py`
* an entry is applied exactly once, even after a crash: `tests/metaraft/storage/test_database_crash.py`
* the log is truncated only below what is durable in the database: `tests/metaraft/server/test_member.py`
* the notice of a process that has exited is ignored: `tests/metaraft/direct/test_reader.py`
"""
