"""Simulates the unmodified PySyncObj library, without Trilith's guards, for comparison."""
