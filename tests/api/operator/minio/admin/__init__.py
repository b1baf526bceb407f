"""Tests of the admin API of MinIO."""
