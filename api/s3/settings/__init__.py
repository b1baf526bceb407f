"""Bucket settings in S3's XML, one file for each setting."""
