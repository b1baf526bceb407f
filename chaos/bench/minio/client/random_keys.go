package main

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// The bucket "random" is read so that no cache of a store helps: in random order, by a user, and beside writes.
const (
	user          = "reader"
	writeInterval = time.Second / 20
	userPolicy    = `{"Version": "2012-10-17", "Statement": [
		{"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": "arn:aws:s3:::%s/%s*"}]}`
)

// atRandom returns an operation that ignores its number, and picks any stored object.
func atRandom(do func(int64)) func(int64) {
	return func(int64) { do(rand.Int64N(*stored)) }
}

// addUser creates a user who may only use the folder of the stored objects. It has the secret of the root key.
func addUser() error {
	home, secret := must(os.MkdirTemp("", "mc")), os.Getenv("AWS_SECRET_ACCESS_KEY")
	defer os.RemoveAll(home)
	file := filepath.Join(home, "policy.json")
	check(os.WriteFile(file, fmt.Appendf(nil, userPolicy, *bucket, storedPrefix()), 0o600))
	address := must(url.Parse(*endpoint))
	address.User = url.UserPassword(os.Getenv("AWS_ACCESS_KEY_ID"), secret)
	for _, arguments := range [][]string{
		{"admin", "user", "add", "store", user, secret},
		{"admin", "policy", "create", "store", "folder", file},
		{"admin", "policy", "attach", "store", "folder", "--user", user},
	} {
		mc := exec.Command("mc", arguments...)
		mc.Env = []string{"HOME=" + home, "MC_HOST_store=" + address.String()}
		if output, err := mc.CombinedOutput(); err != nil {
			return fmt.Errorf("mc could not add the user: %w: %s", err, output)
		}
	}
	return nil
}

// continueAsUser signs all later requests as the user, and starts the writes.
func continueAsUser() {
	connect(credentials.NewStaticV4(user, os.Getenv("AWS_SECRET_ACCESS_KEY"), ""))
	go func() {
		for now := range time.Tick(writeInterval) {
			go upload(fmt.Sprintf("%snew/%d", storedPrefix(), now.UnixNano()), minio.PutObjectOptions{DisableMultipart: true})
		}
	}()
}
