resource "aws_iam_user" "app" {
  name          = var.name
  tags          = var.tags
  force_destroy = true
}

resource "aws_iam_access_key" "app" {
  user = aws_iam_user.app.name
}

resource "aws_s3_bucket_policy" "photos" {
  bucket = aws_s3_bucket.photos.id
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { AWS = aws_iam_user.app.arn }
      Action    = "s3:GetObject"
      Resource  = "${aws_s3_bucket.photos.arn}/*"
    }]
  })
}

resource "aws_iam_role" "lister" {
  name = var.name
  tags = var.tags
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { AWS = aws_iam_user.app.arn }, Action = "sts:AssumeRole" }]
  })
}

resource "aws_iam_policy" "list" {
  name = var.name
  tags = var.tags
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "s3:ListBucket", Resource = aws_s3_bucket.photos.arn }]
  })
}

resource "aws_iam_role_policy_attachment" "list" {
  role       = aws_iam_role.lister.name
  policy_arn = aws_iam_policy.list.arn
}

resource "aws_iam_instance_profile" "lister" {
  name = var.name
  role = aws_iam_role.lister.name
  tags = var.tags
}

output "key" {
  value     = [aws_iam_access_key.app.id, aws_iam_access_key.app.secret]
  sensitive = true
}
