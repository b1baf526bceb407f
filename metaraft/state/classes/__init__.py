"""Storage classes in the state machine."""
