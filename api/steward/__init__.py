"""The steward: background jobs for garbage collection, orphans, repair and conversion of buckets."""
