"""The steward: background jobs for garbage collection, orphans, repair, rewrites, lifecycle and deliveries."""
