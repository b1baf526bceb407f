"""Rebuilds a working cluster from the surviving files of a lost cluster, and adopts the disks of hosts that return."""
