"""Erasure coding: the code, the format of fragments, and how a stripe is placed."""
