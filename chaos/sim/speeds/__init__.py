"""A simulated cluster whose disks, links and processors take time. It measures the duration of a repair and its effect
on clients."""
