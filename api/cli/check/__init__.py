"""Checks that the disks have all chunks that the metadata refers to; makes missing replicas; replaces disks."""
