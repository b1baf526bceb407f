"""Simulates the unmodified PySyncObj Raft library, without the safety fixes that Trilith adds, for comparison."""
