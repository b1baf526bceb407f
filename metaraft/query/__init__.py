"""The read path of the metadata: one function for each query. The functions only read rows and have no side effects."""
