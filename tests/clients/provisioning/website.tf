resource "aws_s3_bucket_website_configuration" "photos" {
  bucket = aws_s3_bucket.photos.id
  index_document {
    suffix = "index.html"
  }
  error_document {
    key = "404.html"
  }
  routing_rule {
    condition {
      key_prefix_equals = "docs/"
    }
    redirect {
      replace_key_prefix_with = "manual/"
    }
  }
}
