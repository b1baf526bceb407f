"""The cluster status. Each section has a module whose `read` function fills a `SectionReport`; `handler` lists the
modules."""
