"""The replicated state machine, which applies commands to the metadata rows. It is deterministic and does no I/O."""
