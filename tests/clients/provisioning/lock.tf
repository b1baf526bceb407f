resource "aws_s3_bucket" "vault" {
  bucket              = "${var.name}-vault"
  object_lock_enabled = true
  force_destroy       = true
}
resource "aws_s3_bucket_object_lock_configuration" "vault" {
  bucket = aws_s3_bucket.vault.id
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = length(keys(var.tags))
    }
  }
}

resource "aws_s3_object" "contract" {
  bucket                        = aws_s3_bucket_object_lock_configuration.vault.bucket
  key                           = "contract.txt"
  content                       = "signed"
  object_lock_mode              = "GOVERNANCE"
  object_lock_retain_until_date = var.tags["team"] == "blue" ? "2090-01-01T00:00:00Z" : "2091-01-01T00:00:00Z"
  object_lock_legal_hold_status = var.tags["team"] == "blue" ? "OFF" : "ON"
  force_destroy                 = true
}
