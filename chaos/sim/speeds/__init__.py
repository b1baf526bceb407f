"""A cluster whose disks, links and processors take time: the duration of a repair, and its effect on clients."""
