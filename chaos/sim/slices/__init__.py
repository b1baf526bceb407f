"""The parts of `chaos.sim.simulate_slices`."""
