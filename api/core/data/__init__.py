"""The data path: writes an object's chunks to a quorum of disks, and reads and verifies them."""
