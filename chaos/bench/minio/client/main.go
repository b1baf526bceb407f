// Command client repeats one S3 operation in several loops. The keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
//
// It stores the objects that the operation reads, prints an empty line, and waits for a line on standard input. Then it
// measures, and prints the number of operations and their duration in seconds. The first failure ends it with code 1.
package main

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"
)

const (
	mib           = 1 << 20
	chunk         = 8 * mib
	region        = "us-east-1"
	folders       = 100 // over which the stored objects are spread
	keysPerDelete = 100
	overtimeMax   = 3 * time.Minute       // to store the objects, and to finish the last operations
	storingMax    = 20 * time.Millisecond // for each object, if that is longer in total
)

var (
	endpoint  = flag.String("endpoint", "", "URL of the store")
	bucket    = flag.String("bucket", "", "bucket, which is created if it is missing")
	prefix    = flag.String("prefix", "", "start of the keys that the operation writes")
	operation = flag.String("operation", "", "a key of operations or of otherOperations")
	clients   = flag.Int("clients", 1, "number of loops")
	size      = flag.Int64("size", 4096, "bytes of each object")
	stored    = flag.Int64("stored", 0, "number of objects to store first")
	duration  = flag.Duration("duration", time.Second, "time in which operations begin")

	operations = map[string]func(number int64){
		"put": put, "trailer": putWithTrailer, "parts": putParts,
		"get": get, "first": get, "connect": get, "range": getRange, "head": head, "delete": remove, "mixed": mixed,
		"get-random": atRandom(get), "head-random": atRandom(head),
	}

	// objectsUsedUp has the operations that use each stored object once, with their number of objects.
	objectsUsedUp = map[string]int64{"first": 1, "delete": 1, "delete-many": keysPerDelete}

	ctx       = context.Background()
	client    *minio.Client
	core      minio.Core
	transport *http.Transport
	noise     []byte
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	overtime := max(overtimeMax, time.Duration(*stored)*storingMax)
	time.AfterFunc(*duration+overtime, func() { log.Fatal("the store has not responded in time") })
	maps.Copy(operations, otherOperations)
	connect(credentials.NewEnvAWS())
	if !must(client.BucketExists(ctx, *bucket)) {
		createBucket()
	}
	noise = make([]byte, min(*size, chunk)+mib)
	cryptorand.Read(noise)
	store()
	prepare()
	transport.CloseIdleConnections()
	transport.DisableKeepAlives = *operation == "connect"
	fmt.Println()
	fmt.Scanln()
	began := time.Now()
	count := repeat(*clients, operations[*operation], func(number int64) bool {
		if each := objectsUsedUp[*operation]; each > 0 && !isStored(number*each) {
			return false
		}
		return number == 0 || time.Since(began) < *duration
	})
	fmt.Println(count, time.Since(began).Seconds())
}

func connect(keys *credentials.Credentials) {
	address := must(url.Parse(*endpoint))
	transport = must(minio.DefaultTransport(address.Scheme == "https"))
	transport.MaxIdleConnsPerHost = max(16, *clients)
	client = must(minio.New(address.Host, &minio.Options{
		Creds:        keys,
		Secure:       address.Scheme == "https",
		BucketLookup: minio.BucketLookupPath,
		Region:       region,
		Transport:    transport,
	}))
	core = minio.Core{Client: client}
}

// store writes the objects that the operation reads, unless an earlier round has. It then reads each object once, so
// that no store begins with a cold cache. Objects that are used once are written in each round.
func store() {
	if objectsUsedUp[*operation] > 0 {
		repeat(16, put, isStored)
	} else if _, err := client.StatObject(ctx, *bucket, key(0), minio.StatObjectOptions{}); err != nil {
		for _, do := range []func(int64){put, get} {
			repeat(16, do, isStored)
		}
	}
}

func isStored(number int64) bool {
	return number < *stored
}

// repeat calls do with ascending numbers in several loops, and returns the number of calls.
func repeat(loops int, do func(int64), continues func(int64) bool) int64 {
	var next, done atomic.Int64
	var group sync.WaitGroup
	for range loops {
		group.Go(func() {
			for number := next.Add(1) - 1; continues(number); number = next.Add(1) - 1 {
				do(number)
				done.Add(1)
			}
		})
	}
	group.Wait()
	return done.Load()
}

// key spreads the objects that are read over folders. Workloads of one size share these objects.
func key(number int64) string {
	if *stored == 0 || objectsUsedUp[*operation] > 0 {
		return fmt.Sprintf("%s/%d", *prefix, number)
	}
	return fmt.Sprintf("%s%06d", folder(number), number%*stored)
}

func folder(number int64) string {
	return fmt.Sprintf("%s%d/", storedPrefix(), number%*stored%folders)
}

func storedPrefix() string {
	return fmt.Sprintf("stored-%d/", *size)
}

// content returns random bytes. No two chunks are equal, so a store cannot deduplicate them.
func content() []byte {
	body := make([]byte, *size)
	for at := 0; at < len(body); at += chunk {
		copy(body[at:], noise[rand.IntN(mib):])
		binary.LittleEndian.PutUint64(body[at:], rand.Uint64())
	}
	return body
}

func upload(key string, options minio.PutObjectOptions) {
	must(client.PutObject(ctx, *bucket, key, bytes.NewReader(content()), *size, options))
}

// putWithTrailer sends what boto3 sends over HTTPS: after 100 Continue, an unsigned aws-chunked body inside the chunks
// of HTTP, with a CRC32 as its trailer.
func putWithTrailer(number int64) {
	body := content()
	sum := base64.StdEncoding.EncodeToString(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body)))
	pieces := io.MultiReader(
		bytes.NewReader(fmt.Appendf(nil, "%x\r\n%s\r\n", len(body), body)),
		bytes.NewReader(fmt.Appendf(nil, "0\r\nx-amz-checksum-crc32:%s\r\n\r\n", sum)),
	)
	request := must(http.NewRequest("PUT", *endpoint+"/"+*bucket+"/"+key(number), pieces))
	request.Header = http.Header{
		"Content-Encoding":             {"aws-chunked"},
		"X-Amz-Content-Sha256":         {"STREAMING-UNSIGNED-PAYLOAD-TRAILER"},
		"X-Amz-Decoded-Content-Length": {fmt.Sprint(len(body))},
		"X-Amz-Sdk-Checksum-Algorithm": {"CRC32"},
		"X-Amz-Trailer":                {"x-amz-checksum-crc32"},
	}
	request = signer.SignV4(*request, os.Getenv("AWS_ACCESS_KEY_ID"), os.Getenv("AWS_SECRET_ACCESS_KEY"), "", region)
	request.Header.Set("Expect", "100-continue")
	send(request)
}

func put(number int64) {
	upload(key(number), minio.PutObjectOptions{DisableMultipart: true})
}

func putParts(number int64) {
	upload(key(number), minio.PutObjectOptions{PartSize: 16 * mib, NumThreads: 4})
}

func get(number int64) {
	download(key(number), minio.GetObjectOptions{}, *size)
}

// getRange reads 64, 128, 256, 512 or 1,024 KiB at any offset, as a reader of Parquet does.
func getRange(number int64) {
	length := int64(mib) >> rand.IntN(5)
	start := rand.Int64N(*size - length)
	var options minio.GetObjectOptions
	check(options.SetRange(start, start+length-1))
	download(key(number), options, length)
}

func download(key string, options minio.GetObjectOptions, length int64) {
	object := must(client.GetObject(ctx, *bucket, key, options))
	defer object.Close()
	if received := must(io.Copy(io.Discard, object)); received != length {
		log.Fatalf("%s has %d bytes instead of %d", key, received, length)
	}
}

func head(number int64) {
	must(client.StatObject(ctx, *bucket, key(number), minio.StatObjectOptions{}))
}

func remove(number int64) {
	check(client.RemoveObject(ctx, *bucket, key(number), minio.RemoveObjectOptions{}))
}

// mixed is 45 % GET, 30 % HEAD, 15 % PUT, and 10 % a PUT followed by its DELETE.
func mixed(number int64) {
	switch percent := rand.IntN(100); {
	case percent < 45:
		get(number)
	case percent < 75:
		head(number)
	case percent < 90:
		upload(fmt.Sprintf("%s-new/%d", *prefix, number), minio.PutObjectOptions{DisableMultipart: true})
	default:
		deleted := fmt.Sprintf("%s-deleted/%d", *prefix, number)
		upload(deleted, minio.PutObjectOptions{DisableMultipart: true})
		check(client.RemoveObject(ctx, *bucket, deleted, minio.RemoveObjectOptions{}))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
