"""Deterministic simulators of Trilith, and mutants (deliberately planted bugs) that check that the simulators find
bugs."""
