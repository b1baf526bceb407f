// Command client repeats one S3 operation in several loops. The keys are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
//
// It stores the objects that the operation reads, prints an empty line, and waits for a line on standard input. Then it
// measures, and prints the number of operations and their duration in seconds. The first failure ends it with code 1.
package main

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	mib         = 1 << 20
	overtimeMax = 3 * time.Minute // to store the objects, and to finish the last operations
)

var (
	endpoint  = flag.String("endpoint", "", "URL of the store")
	bucket    = flag.String("bucket", "", "bucket, which is created if it is missing")
	prefix    = flag.String("prefix", "", "start of all keys")
	operation = flag.String("operation", "", "put, parts, get, head or mixed")
	clients   = flag.Int("clients", 1, "number of loops")
	size      = flag.Int64("size", 4096, "bytes of each object")
	stored    = flag.Int64("stored", 0, "number of objects to store first")
	duration  = flag.Duration("duration", time.Second, "time in which operations begin")

	operations = map[string]func(number int64){"put": put, "parts": putParts, "get": get, "head": head, "mixed": mixed}

	ctx    = context.Background()
	client *minio.Client
	noise  []byte
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	time.AfterFunc(*duration+overtimeMax, func() { log.Fatal("the store has not responded in time") })
	connect()
	noise = make([]byte, *size+mib)
	cryptorand.Read(noise)
	repeat(16, put, func(number int64) bool { return number < *stored })
	fmt.Println()
	fmt.Scanln()
	began := time.Now()
	count := repeat(*clients, operations[*operation], func(number int64) bool {
		return number == 0 || time.Since(began) < *duration
	})
	fmt.Println(count, time.Since(began).Seconds())
}

func connect() {
	address := must(url.Parse(*endpoint))
	client = must(minio.New(address.Host, &minio.Options{
		Creds:        credentials.NewEnvAWS(),
		Secure:       address.Scheme == "https",
		BucketLookup: minio.BucketLookupPath,
		Region:       "us-east-1",
	}))
	if !must(client.BucketExists(ctx, *bucket)) {
		check(client.MakeBucket(ctx, *bucket, minio.MakeBucketOptions{}))
	}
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

// key spreads the objects that are read over four folders.
func key(number int64) string {
	if *stored == 0 {
		return fmt.Sprintf("%s/%d", *prefix, number)
	}
	return fmt.Sprintf("%s/%d/%06d", *prefix, number%*stored%4, number%*stored)
}

// upload sends random bytes. No two chunks of 8 MiB are equal, so a store cannot deduplicate them.
func upload(key string, options minio.PutObjectOptions) {
	body := make([]byte, *size)
	copy(body, noise[rand.IntN(mib):])
	for at := 0; at < len(body); at += 8 * mib {
		binary.LittleEndian.PutUint64(body[at:], rand.Uint64())
	}
	must(client.PutObject(ctx, *bucket, key, bytes.NewReader(body), *size, options))
}

func put(number int64) {
	upload(key(number), minio.PutObjectOptions{DisableMultipart: true})
}

func putParts(number int64) {
	upload(key(number), minio.PutObjectOptions{PartSize: 16 * mib, NumThreads: 4})
}

func get(number int64) {
	object := must(client.GetObject(ctx, *bucket, key(number), minio.GetObjectOptions{}))
	defer object.Close()
	if received := must(io.Copy(io.Discard, object)); received != *size {
		log.Fatalf("%s has %d bytes instead of %d", key(number), received, *size)
	}
}

func head(number int64) {
	must(client.StatObject(ctx, *bucket, key(number), minio.StatObjectOptions{}))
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
