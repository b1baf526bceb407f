"""Commands on what is in a bucket: whole folders of objects, tags, and the CORS configuration."""
