"""The foundation of all processes: configuration, errors, limits, identity and disk access."""
