"""The simulated steward and the invariants that `chaos.sim.simulate_slices` uses to test how stewards divide the key
space."""
