"""Benchmarks: throughput, listings, access checks, large databases, and the machine's own limits."""
