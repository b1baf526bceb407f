"""The parts of an edge that answer public reads without the origin, warm its cache, and report to the origin."""
