"""Builds a consistent database from copies that are all damaged. docs/internals/metadata-integrity.md has the steps.

A **gap** is a range of keys whose rows are unknown. Outside the gaps, a row exists if and only if the cluster had it. A
row inside a gap is **doubtful**: the cluster had it once, but may have changed or deleted it since.
"""
