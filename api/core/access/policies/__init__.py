"""Decides by policies and access control lists whether a request is allowed, as Amazon S3, IAM and STS do. Pure.

`document.parse` compiles a policy once; `decision.decide` answers for each request, and `decide_assume_role` for those
to STS. `actions` has the names of actions, `acl` and `public_access` the rules for requests that change them.
`lint` finds the parts of a valid policy that have no effect.
"""
