"""The infrastructure for serving HTTP, making HTTP requests and running background work. It does not depend on objects
or buckets."""
