"""Commands for services that were written for MinIO: `trilith server`, and the alias `local` of the image's `mc`."""
