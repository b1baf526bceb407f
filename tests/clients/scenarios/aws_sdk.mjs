// Everyday requests of the AWS SDK for JavaScript with default settings, in path style and virtual-host style.
//
//     node aws_sdk.mjs http://127.0.0.1:9000
//
// with the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Each step fails by an assertion.

import assert from "node:assert/strict";
import { createHash, randomBytes, randomUUID } from "node:crypto";
import http from "node:http";
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

const packages = createRequire(pathToFileURL(`${process.env.NODE_MODULES}/`)); // import searches only next to this file
const { S3, GetObjectCommand, PutObjectCommand, UploadPartCommand } = packages("@aws-sdk/client-s3");
const { Upload } = packages("@aws-sdk/lib-storage");
const { getSignedUrl } = packages("@aws-sdk/s3-request-presigner");

const MIB = 1024 * 1024;
const endpoint = new URL(process.argv[2]);

// Subdomains of localhost are loopback (RFC 6761, 6.3), but not for every resolver.
const lookup = (_name, options, found) =>
  options.all ? found(null, [{ address: "127.0.0.1", family: 4 }]) : found(null, "127.0.0.1", 4);

/** One request without the SDK: its status, headers and body. */
function send(method, url, body = "", headers = {}) {
  return new Promise((resolve, reject) => {
    const asked = http.request(url, { method, lookup, headers: { "content-length": body.length, ...headers } }, (answer) => {
      const pieces = [];
      answer.on("data", (piece) => pieces.push(piece)).on("error", reject);
      answer.on("end", () => resolve({ status: answer.statusCode, headers: answer.headers, body: Buffer.concat(pieces) }));
    });
    asked.on("error", reject).end(body);
  });
}

async function refused(code, call) {
  await assert.rejects(call, (error) => error.name === code || error.Code === code);
}

async function objects(s3, Bucket) {
  const body = randomBytes(3000);
  const at = { Bucket, Key: "ключ/a b+c" };
  const put = await s3.putObject({ ...at, Body: body, Metadata: { from: "js" }, ContentType: "text/x-test" });
  assert.ok(put.ChecksumCRC32);
  const got = await s3.getObject(at);
  assert.deepEqual([got.Metadata.from, got.ContentType], ["js", "text/x-test"]);
  assert.deepEqual(Buffer.from(await got.Body.transformToByteArray()), body);
  await refused("PreconditionFailed", () => s3.putObject({ ...at, Body: "x", IfNoneMatch: "*" }));
  await refused("NoSuchKey", () => s3.getObject({ Bucket, Key: "none" }));
  const listed = await s3.listObjectsV2({ Bucket });
  assert.deepEqual(listed.Contents.map((entry) => entry.Key), [at.Key]);
  assert.equal(listed.Contents[0].LastModified.getTime(), got.LastModified.getTime());
}

async function presigned(s3, Bucket) {
  const body = randomBytes(MIB);
  const at = { Bucket, Key: "presigned" };
  assert.equal((await send("PUT", await getSignedUrl(s3, new PutObjectCommand(at)), body)).status, 200);
  assert.deepEqual((await send("GET", await getSignedUrl(s3, new GetObjectCommand(at)))).body, body);
  const { UploadId } = await s3.createMultipartUpload(at);
  const part = await getSignedUrl(s3, new UploadPartCommand({ ...at, UploadId, PartNumber: 1 }));
  const { status, headers } = await send("PUT", part, body.subarray(1));
  assert.equal(status, 200);
  const MultipartUpload = { Parts: [{ PartNumber: 1, ETag: headers.etag }] };
  await s3.completeMultipartUpload({ ...at, UploadId, MultipartUpload });
  assert.equal((await s3.headObject(at)).ContentLength, MIB - 1);

  // The SDK moves these options into the query.
  const put = async (options) => send("PUT", await getSignedUrl(s3, new PutObjectCommand({ ...at, ...options })), body);
  const sha256 = (data) => createHash("sha256").update(data).digest("base64");
  assert.equal((await put({ ChecksumSHA256: sha256("other") })).status, 400);
  for (const options of [{ Body: body }, { ChecksumAlgorithm: "SHA256" }, { ChecksumSHA256: sha256(body) }]) {
    assert.equal((await put({ ...options, ACL: "private", Metadata: { Colour: "red" }, Tagging: "a=b" })).status, 200);
    assert.deepEqual((await s3.headObject(at)).Metadata, { colour: "red" });
    assert.deepEqual((await s3.getObjectTagging(at)).TagSet, [{ Key: "a", Value: "b" }]);
  }
}

async function uploads(s3, Bucket) {
  const Body = randomBytes(11 * MIB);
  await new Upload({ client: s3, params: { Bucket, Key: "parts", Body } }).done();
  const got = await (await s3.getObject({ Bucket, Key: "parts" })).Body.transformToByteArray();
  assert.deepEqual(Buffer.from(got), Body);
}

async function removal(s3, Bucket) {
  const left = await s3.createMultipartUpload({ Bucket, Key: "left" });
  assert.ok(left.UploadId);
  const listed = await s3.listObjectsV2({ Bucket });
  await refused("BucketNotEmpty", () => s3.deleteBucket({ Bucket }));
  const gone = await s3.deleteObjects({ Bucket, Delete: { Objects: listed.Contents.map(({ Key }) => ({ Key })) } });
  assert.equal(gone.Errors, undefined);
  await s3.deleteBucket({ Bucket });
}

for (const name of [endpoint.hostname, "localhost"]) {
  endpoint.hostname = name; // with an address the SDK uses path style, with a name virtual-host style
  const s3 = new S3({ endpoint: endpoint.href, region: "us-east-1", requestHandler: { httpAgent: new http.Agent({ lookup }) } });
  const Bucket = `js-${randomUUID()}`;
  await s3.createBucket({ Bucket });
  for (const step of [objects, presigned, uploads, removal]) {
    await step(s3, Bucket);
    console.log(`ok ${name} ${step.name}`);
  }
}
