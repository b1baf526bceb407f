"""Makes a working cluster from what is left of a lost one, and takes back the disks of hosts that return."""
