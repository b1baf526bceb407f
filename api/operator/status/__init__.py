"""The status of the cluster. Each subject has a module, whose `read` fills a `Report`; `handler` lists them."""
