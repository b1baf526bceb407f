"""The commands for the past of a bucket: snapshots, history, differences and undo."""
