"""S3 Inventory: its configuration, the permissions that a report needs, and the files of a report."""
