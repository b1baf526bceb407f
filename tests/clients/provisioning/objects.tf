resource "aws_s3_bucket_versioning" "photos" {
  bucket = aws_s3_bucket.photos.id
  versioning_configuration {
    status = "Enabled"
  }
}

resource "aws_s3_object" "cat" {
  bucket  = aws_s3_bucket_versioning.photos.bucket
  key     = "cat.jpg"
  content = "a cat"
  tags    = var.tags
}
