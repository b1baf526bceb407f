apiVersion: v2
name: trilith
description: S3-compatible distributed object store with three synced copies
type: application
version: 0.6.0
appVersion: "0.6.0"
