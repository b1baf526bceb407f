"""The cluster status. Each section has a module whose `read` function fills a `Report`; `handler` lists the modules."""
