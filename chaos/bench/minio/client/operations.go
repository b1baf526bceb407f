package main

import (
	"bytes"
	"fmt"
	"io"
	"log"
	"mime/multipart"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/lifecycle"
	"github.com/minio/minio-go/v7/pkg/sse"
	"github.com/minio/minio-go/v7/pkg/tags"
)

const policy = `{"Version": "2012-10-17", "Statement": [
	{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::%s/public/*"}]}`

// otherOperations are the operations besides plain transfers, by the name that -operation takes.
var otherOperations = map[string]func(number int64){
	"head-missing": func(n int64) {
		expect(http.StatusNotFound, failure(client.StatObject(ctx, *bucket, missing(n), whole)))
	},
	"get-missing":   func(n int64) { expect(http.StatusNotFound, tryGet(missing(n), whole)) },
	"get-unchanged": getUnchanged,
	"get-presigned": getPresigned,
	"post":          post,
	"attributes":    func(n int64) { must(client.GetObjectAttributes(ctx, *bucket, key(n), minio.ObjectAttributesOptions{})) },
	"get-tags":      func(n int64) { must(client.GetObjectTagging(ctx, *bucket, key(n), minio.GetObjectTaggingOptions{})) },
	"put-tags":      putTags,
	"delete-tags": func(n int64) {
		check(client.RemoveObjectTagging(ctx, *bucket, key(n), minio.RemoveObjectTaggingOptions{}))
	},
	"get-hold": func(n int64) {
		must(client.GetObjectLegalHold(ctx, *bucket, key(n), minio.GetObjectLegalHoldOptions{}))
	},
	"put-hold":      putHold,
	"put-retention": putRetention,
	"copy":          func(n int64) { must(client.CopyObject(ctx, target(n), source(n))) },
	"copy-part":     copyPart,
	"one-part":      putOnePart,
	"abort":         func(n int64) { check(core.AbortMultipartUpload(ctx, *bucket, key(n), createUpload(key(n)))) },
	"list-parts":    func(int64) { must(core.ListObjectParts(ctx, *bucket, *prefix, openUpload, 0, 1000)) },
	"list-uploads":  func(int64) { must(core.ListMultipartUploads(ctx, *bucket, *prefix, "", "", "", 1000)) },
	"list":          func(int64) { list(minio.ListObjectsOptions{Prefix: storedPrefix(), Recursive: true}, *stored) },
	"list-versions": func(int64) {
		list(minio.ListObjectsOptions{Prefix: storedPrefix(), Recursive: true, WithVersions: true}, *stored)
	},
	"list-folders":    func(int64) { list(minio.ListObjectsOptions{Prefix: storedPrefix()}, min(folders, *stored)) },
	"list-folder":     func(n int64) { list(minio.ListObjectsOptions{Prefix: folder(n)}, max(1, *stored/folders)) },
	"delete-many":     removeMany,
	"list-buckets":    func(int64) { must(client.ListBuckets(ctx)) },
	"head-bucket":     func(int64) { must(client.BucketExists(ctx, *bucket)) },
	"create-bucket":   createAndDeleteBucket,
	"get-versioning":  func(int64) { must(client.GetBucketVersioning(ctx, *bucket)) },
	"get-policy":      func(int64) { must(client.GetBucketPolicy(ctx, *bucket)) },
	"put-policy":      putPolicy,
	"get-lifecycle":   func(int64) { must(client.GetBucketLifecycle(ctx, *bucket)) },
	"put-lifecycle":   putLifecycle,
	"get-bucket-tags": func(int64) { must(client.GetBucketTagging(ctx, *bucket)) },
	"put-bucket-tags": putBucketTags,
}

var (
	whole      minio.GetObjectOptions
	openUpload string // the id of an upload with one part, whose key is the prefix
)

// createBucket creates the bucket with the features that its name stands for.
func createBucket() {
	check(client.MakeBucket(ctx, *bucket, minio.MakeBucketOptions{ObjectLocking: *bucket == "configured"}))
	switch *bucket {
	case "encrypted":
		check(client.SetBucketEncryption(ctx, *bucket, sse.NewConfigurationSSES3()))
	case "configured":
		putPolicy(0)
		putLifecycle(0)
		putBucketTags(0)
	case "random":
		check(addUser())
	}
}

// prepare sets up what an operation needs besides objects.
func prepare() {
	switch *operation {
	case "get-tags":
		repeat(16, putTags, isStored)
	case "get-hold":
		repeat(16, putHold, isStored)
	case "list-parts", "list-uploads":
		openUpload = createUpload(*prefix)
		putPart(*prefix, openUpload)
	case "get-random", "head-random":
		continueAsUser()
	}
}

func missing(number int64) string {
	return fmt.Sprintf("%smissing-%d", folder(number), number)
}

func target(number int64) minio.CopyDestOptions {
	return minio.CopyDestOptions{Bucket: *bucket, Object: fmt.Sprintf("%s/%d", *prefix, number)}
}

func source(number int64) minio.CopySrcOptions {
	return minio.CopySrcOptions{Bucket: *bucket, Object: key(number)}
}

func getUnchanged(number int64) {
	var options minio.GetObjectOptions
	check(options.SetModified(time.Now().Add(time.Second)))
	expect(http.StatusNotModified, tryGet(key(number), options))
}

func tryGet(key string, options minio.GetObjectOptions) error {
	_, _, _, err := core.GetObject(ctx, *bucket, key, options)
	return err
}

func getPresigned(number int64) {
	address := must(client.PresignedGetObject(ctx, *bucket, key(number), time.Hour, nil))
	send(must(http.NewRequest("GET", address.String(), nil)))
}

func post(number int64) {
	rules := minio.NewPostPolicy()
	check(rules.SetBucket(*bucket))
	check(rules.SetKey(key(number)))
	check(rules.SetExpires(time.Now().UTC().Add(time.Hour)))
	address, fields, err := client.PresignedPostPolicy(ctx, rules)
	check(err)
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	for name, value := range fields {
		check(form.WriteField(name, value))
	}
	must(must(form.CreateFormFile("file", "file")).Write(content()))
	check(form.Close())
	request := must(http.NewRequest("POST", address.String(), &body))
	request.Header.Set("Content-Type", form.FormDataContentType())
	send(request)
}

func someTags(number int64) *tags.Tags {
	return must(tags.MapToObjectTags(map[string]string{"project": "benchmark", "number": fmt.Sprint(number)}))
}

func putTags(number int64) {
	check(client.PutObjectTagging(ctx, *bucket, key(number), someTags(number), minio.PutObjectTaggingOptions{}))
}

func putHold(number int64) {
	status := minio.LegalHoldEnabled
	check(client.PutObjectLegalHold(ctx, *bucket, key(number), minio.PutObjectLegalHoldOptions{Status: &status}))
}

func putRetention(number int64) {
	mode, until := minio.Governance, time.Now().Add(time.Hour)
	options := minio.PutObjectRetentionOptions{Mode: &mode, RetainUntilDate: &until, GovernanceBypass: true}
	check(client.PutObjectRetention(ctx, *bucket, key(number), options))
}

func createUpload(key string) string {
	return must(core.NewMultipartUpload(ctx, *bucket, key, minio.PutObjectOptions{}))
}

func putPart(key, upload string) minio.CompletePart {
	body := bytes.NewReader(content())
	part := must(core.PutObjectPart(ctx, *bucket, key, upload, 1, body, *size, minio.PutObjectPartOptions{}))
	return minio.CompletePart{PartNumber: 1, ETag: part.ETag}
}

func complete(key, upload string, part minio.CompletePart) {
	must(core.CompleteMultipartUpload(ctx, *bucket, key, upload, []minio.CompletePart{part}, minio.PutObjectOptions{}))
}

func putOnePart(number int64) {
	upload := createUpload(key(number))
	complete(key(number), upload, putPart(key(number), upload))
}

func copyPart(number int64) {
	to := target(number).Object
	upload := createUpload(to)
	complete(to, upload, must(core.CopyObjectPart(ctx, *bucket, key(number), *bucket, to, upload, 1, 0, *size, nil)))
}

func list(options minio.ListObjectsOptions, expected int64) {
	var listed int64
	for entry := range client.ListObjectsIter(ctx, *bucket, options) {
		check(entry.Err)
		listed++
	}
	if listed != expected {
		log.Fatalf("%s has %d entries instead of %d", options.Prefix, listed, expected)
	}
}

func removeMany(number int64) {
	objects := make(chan minio.ObjectInfo, keysPerDelete)
	for at := range int64(keysPerDelete) {
		objects <- minio.ObjectInfo{Key: key(number*keysPerDelete + at)}
	}
	close(objects)
	for failed := range client.RemoveObjects(ctx, *bucket, objects, minio.RemoveObjectsOptions{}) {
		check(failed.Err)
	}
}

func createAndDeleteBucket(number int64) {
	name := fmt.Sprintf("%s-%d", *prefix, number)
	check(client.MakeBucket(ctx, name, minio.MakeBucketOptions{}))
	check(client.RemoveBucket(ctx, name))
}

func putPolicy(int64) {
	check(client.SetBucketPolicy(ctx, *bucket, fmt.Sprintf(policy, *bucket)))
}

func putLifecycle(int64) {
	rule := lifecycle.Rule{ID: "logs", Status: "Enabled"}
	rule.RuleFilter.Prefix, rule.Expiration.Days = "logs/", 30
	check(client.SetBucketLifecycle(ctx, *bucket, &lifecycle.Configuration{Rules: []lifecycle.Rule{rule}}))
}

func putBucketTags(number int64) {
	check(client.SetBucketTagging(ctx, *bucket, someTags(number)))
}

// send sends a request without minio-go, and reads its response.
func send(request *http.Request) {
	response := must(transport.RoundTrip(request))
	defer response.Body.Close()
	if text := must(io.ReadAll(response.Body)); response.StatusCode >= http.StatusMultipleChoices {
		log.Fatalf("%s: %s", response.Status, text)
	}
}

func failure[T any](_ T, err error) error {
	return err
}

func expect(status int, err error) {
	if minio.ToErrorResponse(err).StatusCode != status {
		log.Fatalf("expected the status %d, but the result is: %v", status, err)
	}
}
