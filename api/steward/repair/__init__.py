"""Repair: recreates missing replicas, and moves replicas to the disks where they belong."""
