"""The components of the rewrite simulator: simulated object content, clients, and invariants."""
