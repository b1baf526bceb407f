"""The steward and the invariants that `chaos.sim.simulate_slices` uses."""
