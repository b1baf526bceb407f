"""Erasure coding: the Reed-Solomon code, the format of fragments, and the placement of stripes on disks."""
