resource "aws_s3_bucket_lifecycle_configuration" "photos" {
  bucket                                 = aws_s3_bucket.photos.id
  transition_default_minimum_object_size = "varies_by_storage_class"

  rule {
    id     = "days"
    status = "Enabled"
    filter {}
    transition { storage_class = "ONEZONE_IA" }
    transition {
      days          = 90
      storage_class = "GLACIER_IR"
    }
    expiration { days = 365 }
    noncurrent_version_transition {
      noncurrent_days = 0
      storage_class   = "ONEZONE_IA"
    }
    noncurrent_version_transition {
      noncurrent_days           = 30
      newer_noncurrent_versions = 2
      storage_class             = "GLACIER_IR"
    }
  }
  rule {
    id     = "date"
    status = "Enabled"
    filter { prefix = "old/" }
    transition {
      date          = "2099-01-01T00:00:00Z"
      storage_class = "GLACIER_IR"
    }
  }
}
