module sdk

go 1.27.0

require github.com/minio/minio-go/v7 v7.4.1
