"""Decides by policies and access control lists whether a request is allowed, as Amazon S3, IAM and STS do. Does no I/O.

`document.parse` compiles a policy once. `decision.decide` decides each request, and `decide_assume_role` decides
requests to STS. `actions` lists the names of actions. `acl` and `public_access` have the rules for requests that change
ACLs and public access. `lint` finds the parts of a valid policy that have no effect.
"""
