// An application of MinIO's SDK for Go. See test_sdks.py.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"os"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/minio/minio-go/v7/pkg/lifecycle"
)

const bucket, locked = "golang", "golang-locked"

type options = minio.PutObjectOptions

var (
	ctx    = context.Background()
	client *minio.Client
	hello  = []byte("hello")
	large  = mixed()
)

// mixed returns 6 MiB of noise and of repetitions, short and long, so that S2 uses all its kinds of elements.
func mixed() (data []byte) {
	random := rand.New(rand.NewSource(1))
	for len(data) < 6<<20 {
		noise := make([]byte, 1+random.Intn(1<<random.Intn(18)))
		random.Read(noise)
		data = append(data, noise...)
		from := max(0, len(data)-1-random.Intn(1<<random.Intn(19)))
		for at := range random.Intn(1 << random.Intn(19)) {
			data = append(data, data[from+at])
		}
	}
	return data
}

func step(name string, result any) {
	if err, failed := result.(error); failed {
		result = "error " + minio.ToErrorResponse(err).Code
	}
	fmt.Printf("%s: %v\n", name, result)
}

func either(result any, err error) any {
	if err != nil {
		return err
	}
	return result
}

func etag(info minio.UploadInfo, err error) any { return either(info.ETag, err) }

func put(key string, data []byte, with options) any {
	return etag(client.PutObject(ctx, bucket, key, bytes.NewReader(data), int64(len(data)), with))
}

func get(key string, offset int64) any {
	object, err := client.GetObject(ctx, bucket, key, minio.GetObjectOptions{})
	if err != nil {
		return err
	}
	defer object.Close()
	if _, err = object.Seek(offset, io.SeekStart); err != nil {
		return err
	}
	data, err := io.ReadAll(object)
	return either(fmt.Sprintf("%x", sha256.Sum256(data)), err)
}

func stat(key string) any {
	found, err := client.StatObject(ctx, bucket, key, minio.StatObjectOptions{})
	return either([]any{found.Size, found.ETag, found.ContentType, found.UserMetadata, found.UserTagCount}, err)
}

func list(with minio.ListObjectsOptions) any {
	var entries []any
	for one := range client.ListObjects(ctx, bucket, with) {
		if one.Err != nil {
			return one.Err
		}
		entries = append(entries, []any{one.Key, one.Size, one.IsDeleteMarker, one.UserMetadata, one.UserTags})
	}
	return entries
}

func snowball(folder string, compress bool) any {
	objects := make(chan minio.SnowballObject, 2)
	headers := http.Header{"Content-Type": {"a/b"}, "X-Amz-Meta-By": {"snowball"}, "X-Amz-Tagging": {"a=b"}}
	objects <- minio.SnowballObject{Key: folder + "/a", Size: 5, Content: bytes.NewReader(hello), Headers: headers}
	objects <- minio.SnowballObject{Key: folder + "/b", Size: int64(len(large)), Content: bytes.NewReader(large)}
	close(objects)
	err := client.PutObjectsSnowball(ctx, bucket, minio.SnowballOptions{InMemory: true, Compress: compress}, objects)
	return either([]any{stat(folder + "/a"), get(folder+"/b", 0)}, err)
}

func expire(rule lifecycle.Rule) any {
	rule.ID, rule.Status = "old", "Enabled"
	if err := client.SetBucketLifecycle(ctx, bucket, &lifecycle.Configuration{Rules: []lifecycle.Rule{rule}}); err != nil {
		return err
	}
	found, err := client.StatObject(ctx, bucket, "a", minio.StatObjectOptions{})
	return either(found.ExpirationRuleID, err)
}

func objects() {
	tags, absent := map[string]string{"state": "paid in full"}, options{}
	absent.SetMatchETagExcept("*")
	step("put", put("a", hello, options{ContentType: "text/plain", UserMetadata: map[string]string{"order-no": "17"}, UserTags: tags}))
	step("refuse to replace", put("a", hello, absent))
	step("put in parts", put("large", large, options{PartSize: 5 << 20}))
	step("put with a checksum", put("summed", large, options{PartSize: 5 << 20, Checksum: minio.ChecksumSHA256}))
	step("put a stream", etag(client.PutObject(ctx, bucket, "stream", bytes.NewBuffer(large), -1, options{PartSize: 5 << 20})))
	step("put nothing", put("empty", nil, options{}))
	step("put encrypted", put("secret", hello, options{ServerSideEncryption: encrypt.NewSSE()}))
	step("put an odd key", put("/odd/ä +&=?#%.txt", hello, options{}))
	step("get", get("odd/ä +&=?#%.txt", 0))
	step("seek", get("large", 5<<20))
	step("stat", stat("a"))
	step("refuse a missing key", stat("none"))
	step("refuse a missing bucket", either(client.StatObject(ctx, "missing", "a", minio.StatObjectOptions{})))
	step("tags", either(client.GetObjectTagging(ctx, bucket, "a", minio.GetObjectTaggingOptions{})))
	small, first := minio.CopySrcOptions{Bucket: bucket, Object: "/a"}, minio.CopySrcOptions{Bucket: bucket, Object: "large"}
	step("copy", etag(client.CopyObject(ctx, minio.CopyDestOptions{Bucket: bucket, Object: "copy"}, small)))
	step("the copy", stat("copy"))
	small.Object = "a"
	step("compose", etag(client.ComposeObject(ctx, minio.CopyDestOptions{Bucket: bucket, Object: "joined"}, first, small)))
	step("snowball", snowball("plain", false))
	step("snowball in S2", snowball("packed", true))
	step("list", list(minio.ListObjectsOptions{UseV1: true}))
	step("list in pages", list(minio.ListObjectsOptions{Recursive: true, MaxKeys: 3}))
	step("list with metadata", list(minio.ListObjectsOptions{Prefix: "a", WithMetadata: true}))
}

func rules() {
	days, tag := lifecycle.Expiration{Days: 9}, lifecycle.Tag{Key: "state", Value: "paid in full"}
	both := lifecycle.Filter{And: lifecycle.And{Prefix: "a", Tags: []lifecycle.Tag{tag}}}
	step("expiry of all", expire(lifecycle.Rule{Expiration: days}))
	step("expiry by prefix", expire(lifecycle.Rule{Expiration: days, Prefix: "logs/"}))
	step("expiry by tag", expire(lifecycle.Rule{Expiration: days, RuleFilter: lifecycle.Filter{Tag: tag}}))
	step("expiry by both", expire(lifecycle.Rule{Expiration: days, RuleFilter: both}))
	step("expiry by count", expire(lifecycle.Rule{NoncurrentVersionExpiration: lifecycle.NoncurrentVersionExpiration{NewerNoncurrentVersions: 2}}))
	step("no expiry", client.SetBucketLifecycle(ctx, bucket, lifecycle.NewConfiguration()))
	step("no policy", either(client.GetBucketPolicy(ctx, bucket)))
}

func versions() {
	step("versioning", client.EnableVersioning(ctx, bucket))
	step("replace", put("a", hello, options{}))
	step("versions with metadata", list(minio.ListObjectsOptions{Prefix: "a", WithVersions: true, WithMetadata: true}))
	step("remove", client.RemoveObject(ctx, bucket, "copy", minio.RemoveObjectOptions{}))
	step("refuse a removed key", stat("copy"))
	step("remove all versions", client.RemoveObject(ctx, bucket, "a", minio.RemoveObjectOptions{ForceDelete: true}))
	step("remove a folder", client.RemoveObject(ctx, bucket, "plain", minio.RemoveObjectOptions{ForceDelete: true}))
	step("versions", list(minio.ListObjectsOptions{Recursive: true, WithVersions: true}))
	step("make with a lock", client.MakeBucket(ctx, locked, minio.MakeBucketOptions{ObjectLocking: true}))
	lock := options{Mode: minio.Governance, RetainUntilDate: time.Now().Add(time.Hour), LegalHold: minio.LegalHoldEnabled}
	step("put locked", etag(client.PutObject(ctx, locked, "a", bytes.NewReader(hello), 5, lock)))
	step("hold", either(client.GetObjectLegalHold(ctx, locked, "a", minio.GetObjectLegalHoldOptions{})))
	step("force breaks no lock", client.RemoveBucketWithOptions(ctx, locked, minio.RemoveBucketOptions{ForceDelete: true}) != nil)
}

func main() {
	keys := credentials.NewStaticV4(os.Getenv("ACCESS_KEY"), os.Getenv("SECRET_KEY"), "")
	var err error
	if client, err = minio.New(os.Getenv("ADDRESS"), &minio.Options{Creds: keys, TrailingHeaders: true}); err != nil {
		panic(err)
	}
	step("no bucket", either(client.BucketExists(ctx, bucket)))
	step("make", client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{}))
	step("refuse to make again", client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{}))
	step("make again by force", client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{ForceCreate: true}))
	step("location", either(client.GetBucketLocation(ctx, bucket)))
	objects()
	rules()
	versions()
	step("refuse to remove a full bucket", client.RemoveBucket(ctx, bucket))
	step("remove the bucket", client.RemoveBucketWithOptions(ctx, bucket, minio.RemoveBucketOptions{ForceDelete: true}))
}
