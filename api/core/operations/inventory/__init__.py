"""S3 Inventory: its configuration, the rights that a report needs, and the files of a report."""
