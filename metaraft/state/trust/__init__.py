"""The register of the nodes' keys, and the files that all hosts share."""
