"""What all actions of IAM and STS share: parameters, ARNs, responses, and who may do what."""
