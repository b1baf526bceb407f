"""Simulates the unmodified PySyncObj Raft library, without the safety fixes that Trilith adds, for comparison.

A kill is enough for a stale read at a leader, and with compaction for the loss of an acknowledged command. The library
never syncs its journal, so a power cut also loses commands without compaction, and gives a term two leaders.
"""
