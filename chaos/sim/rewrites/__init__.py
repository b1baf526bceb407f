"""The parts of the simulation of rewrites: content without bytes, clients, and invariants."""
