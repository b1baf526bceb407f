"""The steward: workers for garbage collection, orphans, repair, rewrites, lifecycle and deliveries."""
