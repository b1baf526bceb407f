"""Code that all IAM and STS actions share: parameters, ARNs, responses and authorization."""
