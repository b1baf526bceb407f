variable "name" {}
variable "tags" { type = map(string) }

resource "aws_s3_bucket" "photos" {
  bucket        = var.name
  tags          = var.tags
  force_destroy = true
}
