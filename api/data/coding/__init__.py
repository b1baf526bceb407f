"""Erasure coding: the format of fragments, and how a stripe is placed, written and read."""
