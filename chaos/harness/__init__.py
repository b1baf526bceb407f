"""Tools for running test clusters: processes, network proxies, adjustable clocks and clients."""
