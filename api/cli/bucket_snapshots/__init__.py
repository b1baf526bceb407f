"""The commands for bucket snapshots, the history, differences and undo."""
