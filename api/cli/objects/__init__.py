"""Commands for buckets, objects and uploads, and for their tags and CORS rules."""
