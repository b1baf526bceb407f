"""`trilith chaos inject run`: injects faults of all kinds at the same time."""
