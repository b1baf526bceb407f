"""Benchmarks: throughput, scaling, stalls, listings, access checks, large databases, and the machine's own limits."""
