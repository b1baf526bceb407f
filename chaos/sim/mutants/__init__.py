"""Mutants: planted faults, each of which removes one rule, and which the simulator must find."""
