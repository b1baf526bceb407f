resource "aws_s3_bucket_lifecycle_configuration" "photos" {
  bucket = aws_s3_bucket.photos.id

  rule {
    id     = "all"
    status = "Enabled"
    filter {}
    expiration { expired_object_delete_marker = true }
    abort_incomplete_multipart_upload { days_after_initiation = 7 }
    noncurrent_version_expiration {
      noncurrent_days           = 30
      newer_noncurrent_versions = 3
    }
  }
  rule {
    id     = "prefix"
    status = "Disabled"
    filter { prefix = "logs/" }
    expiration { days = 30 }
  }
  rule {
    id     = "tag"
    status = "Enabled"
    filter {
      tag {
        key   = "kind"
        value = "temp"
      }
    }
    expiration { date = "2099-01-01T00:00:00Z" }
  }
  rule {
    id     = "size"
    status = "Enabled"
    filter { object_size_greater_than = 1000 }
    expiration { days = 400 }
  }
  rule {
    id     = "tags"
    status = "Enabled"
    filter {
      and { tags = var.tags }
    }
    expiration { days = 500 }
  }
  rule {
    id     = "everything"
    status = "Enabled"
    filter {
      and {
        prefix                   = "tmp/"
        tags                     = { a = "1", b = "2" }
        object_size_greater_than = 1
        object_size_less_than    = 1000
      }
    }
    expiration { days = 1 }
  }
}
