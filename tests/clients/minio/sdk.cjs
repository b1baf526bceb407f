// An application of MinIO's SDK for JavaScript. See test_sdks.py.

const { createHash } = require("node:crypto");
const { Readable } = require("node:stream");
const { inspect } = require("node:util");
const Minio = require(`${process.argv[2]}/node_modules/minio`);

const [endPoint, port] = process.env.ADDRESS.split(":");
const keys = { accessKey: process.env.ACCESS_KEY, secretKey: process.env.SECRET_KEY };
const client = new Minio.Client({ endPoint, port: Number(port), useSSL: false, partSize: 5 << 20, ...keys });
const [Bucket, locked] = ["javascript", "javascript-locked"];
const large = Buffer.alloc(6 << 20, "seven b");
const tomorrow = new Date(Date.now() + 86_400_000);

const put = async (key, data = "hello", headers = {}) => (await client.putObject(Bucket, key, data, data.length, headers)).etag;
const digest = async (stream) => createHash("sha256").update(Buffer.concat(await stream.toArray())).digest("hex");
const get = (key) => client.getObject(Bucket, key).then(digest);
const names = async (stream) => (await stream.toArray()).map((one) => one.name ?? one.key ?? one.prefix);
const versions = (prefix) => client.listObjects(Bucket, prefix, true, { IncludeVersion: true });
const source = (key) => new Minio.CopySourceOptions({ Bucket, Object: key });
const target = (key, more) => new Minio.CopyDestinationOptions({ Bucket, Object: key, ...more });

async function stat(key) {
  const { size, etag, metaData } = await client.statObject(Bucket, key);
  return { size, etag, metaData };
}

async function post() {
  const policy = client.newPostPolicy();
  policy.setBucket(Bucket);
  policy.setKey("form");
  policy.setExpires(tomorrow);
  policy.setContentType("text/plain");
  policy.setUserMetaData({ by: "form" });
  const { postURL, formData } = await client.presignedPostPolicy(policy);
  const body = new FormData();
  for (const field of Object.entries(formData)) body.append(...field);
  body.append("file", new Blob(["posted"]));
  return [(await fetch(postURL, { method: "POST", body })).status, await stat("form")];
}

async function expire(scope) {
  await client.setBucketLifecycle(Bucket, { Rule: [{ ID: "old", Status: "Enabled", Expiration: { Days: 9 }, ...scope }] });
  return (await client.getBucketLifecycle(Bucket)).Rule.Expiration;
}

async function listen() {
  const listener = client.listenBucketNotification(Bucket, "heard/", ".txt", ["s3:ObjectCreated:*"]);
  let record;
  listener.on("notification", (heard) => (record = heard));
  while (!record) await put("heard/a b.txt"); // the SDK does not say when it has begun to listen
  listener.stop();
  const { key, size, eTag } = record.s3.object;
  return [record.eventName, record.s3.bucket.name, key, size, eTag];
}

const steps = {
  "no bucket": () => client.bucketExists(Bucket),
  make: () => client.makeBucket(Bucket, "us-east-1"),
  "refuse to make again": () => client.makeBucket(Bucket),
  put: () => put("a", "hello", { "Content-Type": "text/plain", "order-no": 17 }),
  "put in parts": () => put("large", large),
  "put a stream": async () => (await client.putObject(Bucket, "stream", Readable.from([large]))).etag,
  "put odd keys": () => Promise.all(["odd/ä +&=?#%(1)!.txt", "/scans/a", "scans/b/c", "scansion"].map((key) => put(key))),
  get: () => Promise.all(["a", "large", "/scans/a"].map(get)),
  range: () => client.getPartialObject(Bucket, "large", 5, 9).then(digest),
  stat: () => stat("a"),
  "refuse a missing key": () => get("none"),
  "refuse its stat": () => stat("none"),
  "refuse a missing bucket": () => client.getObject("missing", "a"),
  copy: () => client.copyObject(Bucket, "copy", `/${Bucket}/a`).then(() => stat("copy")),
  "copy with metadata": () =>
    client.copyObject(source("a"), target("copy", { MetadataDirective: "REPLACE", UserMetadata: { b: "c" } })).then(() => stat("copy")),
  compose: () => client.composeObject(target("joined"), [source("large"), source("a")]).then(() => get("joined")),
  list: () => names(client.listObjects(Bucket)),
  "list all": () => names(client.listObjectsV2(Bucket, "", true, "a")),
  "list with metadata": async () => (await client.extensions.listObjectsV2WithMetadata(Bucket, "a").toArray())[0].metadata,
  "begin an upload": () => client.initiateNewMultipartUpload(Bucket, "open", {}).then(Boolean),
  uploads: () => names(client.listIncompleteUploads(Bucket, "open", true)),
  abort: () => client.removeIncompleteUpload(Bucket, "open"),
  "object tags": () => client.setObjectTagging(Bucket, "a", { state: "paid" }).then(() => client.getObjectTagging(Bucket, "a")),
  "no object tags": () => client.removeObjectTagging(Bucket, "a"),
  "bucket tags": () => client.setBucketTagging(Bucket, { team: "a" }).then(() => client.getBucketTagging(Bucket)),
  "no bucket tags": () => client.removeBucketTagging(Bucket),
  "presigned put": async () => (await fetch(await client.presignedPutObject(Bucket, "p"), { method: "PUT", body: "p" })).status,
  "presigned get": async () => (await fetch(await client.presignedGetObject(Bucket, "p"))).text(),
  form: post,
  "expiry of all": () => expire({}),
  "expiry by prefix": () => expire({ Filter: { Prefix: "logs/" } }),
  "no expiry": () => client.removeBucketLifecycle(Bucket),
  encryption: () => client.setBucketEncryption(Bucket),
  "no encryption": () => client.removeBucketEncryption(Bucket),
  "no policy": () => client.setBucketPolicy(Bucket, ""),
  "no notification": () => client.removeAllBucketNotification(Bucket).then(() => client.getBucketNotification(Bucket)),
  listen,
  "remove a folder": () => client.removeObject(Bucket, "scans", { forceDelete: true }).then(() => names(versions("scans"))),
  versioning: () => client.setBucketVersioning(Bucket, { Status: "Enabled" }).then(() => client.getBucketVersioning(Bucket)),
  versions: () => put("a").then(() => client.removeObject(Bucket, "a")).then(() => names(versions("a"))),
  "remove all versions": () => client.removeObject(Bucket, "a", { forceDelete: true }).then(() => names(versions("a"))),
  "make with a lock": () => client.makeBucket(locked, "", { ObjectLocking: true }),
  "put there": async () => (await client.putObject(locked, "a", "x")).etag,
  hold: () => client.setObjectLegalHold(locked, "a").then(() => client.getObjectLegalHold(locked, "a")),
  retain: () => client.putObjectRetention(locked, "a", { mode: "GOVERNANCE", retainUntilDate: tomorrow.toISOString() }),
  retention: async () => (await client.getObjectRetention(locked, "a")).mode,
  "default retention": () => client.setObjectLockConfig(locked, { mode: "GOVERNANCE", unit: "Days", validity: 1 }),
  lock: () => client.getObjectLockConfig(locked),
  "refuse to remove a full bucket": () => client.removeBucket(Bucket),
  empty: async () => client.removeObjects(Bucket, await versions("").toArray()),
  "remove the bucket": () => client.removeBucket(Bucket),
};

async function main() {
  const shown = (result) => inspect(result, { sorted: true, depth: null, compact: true, breakLength: Infinity });
  for (const [name, work] of Object.entries(steps)) {
    console.log(`${name}: ${await work().then(shown, (error) => `error ${error.code ?? error}`)}`);
  }
  process.exit(); // a listener that was stopped keeps its connection
}

main();
