// Requests to the server. Each request has the `x-console` header, which only the console's own pages can send.

import { toSentence } from "./format.js";

export class ApiError extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

// The handler that is called when the server rejects the session.
let handleSessionExpired = () => {};
export const onSessionExpired = (handler) => { handleSessionExpired = handler; };

// The header carries the console's path. The server needs it for the cookie if a proxy serves the console under a
// subpath.
export const CONSOLE_HEADERS = { "x-console": new URL(".", location.href).pathname };

// Sends a request with `body` as JSON. Returns the response's JSON, or null if it is empty. Throws ApiError on failure.
export async function callApi(method, path, body, { headers, signal, onResponse } = {}) {
  let response;
  try {
    response = await fetch(`api${path}`, {
      method,
      signal,
      headers: { ...CONSOLE_HEADERS, ...headers },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new ApiError(0, "NoConnection", "The server cannot be reached. Check the connection and try again.");
  }
  onResponse?.(response);
  const text = await response.text();
  return parseResponse(response.status, text);
}

// Returns a function that gets `path`, for `useCurrent` and for the `load` of a form.
export const getter = (path) => (signal) => callApi("GET", path, undefined, { signal });

// Returns the JSON of a response body, or throws ApiError for an error status.
export function parseResponse(status, text) {
  let value = null;
  try {
    value = text ? JSON.parse(text) : null;
  } catch {
    if (status < 400) throw new ApiError(status, "BadResponse", "The server sent an invalid response.");
  }
  if (status < 400) return value;
  if (status === 401) handleSessionExpired();
  const failure = new ApiError(status, value?.code ?? "Error", toSentence(value?.message ?? `The server returned error ${status}`));
  throw Object.assign(failure, { operation: value?.operation }); // the index of a transaction's failed operation
}

// Posts a long-running request to the operator port. The server may report a failure in the body, after sending status
// 200.
export async function postLongRunning(path, body, signal) {
  const done = await callApi("POST", path, body, { signal }).catch((error) => {
    if (error instanceof ApiError || error.name === "AbortError") throw error;
    throw new ApiError(0, "NoConnection", "The connection was lost, so the result is unknown. Try again.");
  });
  if (done.error) throw new ApiError(done.error.status, done.error.code, toSentence(done.error.message));
  return done;
}

// Returns a `catch` handler that turns a 404 into `fallback`, unless the bucket itself is missing.
export const defaultIfNotFound = (fallback) => (error) => {
  if (error.status === 404 && error.code !== "NoSuchBucket") return fallback;
  throw error;
};

// Returns { load, save } for a bucket setting that is replaced as a whole. `load` returns { value, etag }, where the value
// of an absent setting is null. `save(value, loaded)` fails with status 412 if the setting has changed since `loaded`.
export const storedDocument = (path) => ({
  async load(signal) {
    let etag;
    const onResponse = ({ headers }) => { etag = headers.get("etag")?.replace("W/", ""); }; // a compressing proxy makes it weak
    const value = await callApi("GET", path, undefined, { signal, onResponse }).catch(defaultIfNotFound(null));
    return { value, etag: value === null ? '"none"' : etag };
  },
  save: (value, { etag }) => callApi(value ? "PUT" : "DELETE", path, value ?? undefined, { headers: etag && { "if-match": etag } }),
});

export const callIam = (Action, parameters) => callApi("POST", "/iam", { Action, ...parameters });

// Returns whether the session may perform an administrative action, such as `ReadStatus`.
export const hasPermission = (session, action) => session.actions.includes(`trilith:${action}`);

// Returns a list that was converted from XML as an array. An empty XML list arrives as an empty string.
export const asArray = (value) => (Array.isArray(value) ? value : []);

// Calls a paginated IAM action, and returns the items in `field` from all pages.
export async function listAllIam(action, field, parameters = {}) {
  const found = [];
  let Marker;
  do {
    const page = await callIam(action, { ...parameters, MaxItems: "1000", ...(Marker && { Marker }) });
    found.push(...asArray(page[field]));
    Marker = page.IsTruncated === "true" ? page.Marker : undefined;
  } while (Marker);
  return found;
}

const encode = encodeURIComponent; // also encodes slashes, because browsers would normalize a/../b

export const bucketPath = (bucket, rest = "") => `/rest/buckets/${encode(bucket)}${rest}`;
export const objectPath = (bucket, key) => bucketPath(bucket, `/objects/${encode(key)}`);
export const operatorPath = (...names) => `/operator/${names.map(encode).join("/")}`;
export const s3Path = (bucket, key, query) => `/s3/${encode(bucket)}${key ? `/${encode(key)}` : ""}?${query}`;

// Leaves out the parameters without a value. An empty `prefix` stays, as in the requests of S3 clients, because a policy
// allows listing the top of a bucket with the condition that `s3:prefix` is empty.
export function queryString(parameters) {
  const given = Object.entries(parameters).filter(([name, value]) => value !== undefined && value !== null && (value !== "" || name === "prefix"));
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

export const pause = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

const PROBE_WAIT_MS = 5000;
let reachableOrigin; // the cached result of `findReachableOrigin`

// Returns whether `origin` is this cluster's object port. Outside a container, another server may use the same port
// number.
const isObjectPort = (origin, cluster) =>
  fetch(`${origin}/.well-known/trilith/ports.json?cluster=${cluster}`)
    .then((response) => response.json())
    .then((found) => found.cluster_id === cluster && found.serves === "object")
    .catch(() => false);

// Returns the origin at which this browser reaches the object port and trusts its certificate, or '' if there is none.
// A firewall may drop a probe, so the wait is limited. If the port answers after the wait, later calls return it.
export function findReachableOrigin({ origins, cluster_id: cluster }) {
  reachableOrigin ??= (async () => {
    for (const origin of origins) {
      const probe = isObjectPort(origin, cluster);
      if (await Promise.race([probe, pause(PROBE_WAIT_MS)])) return origin;
      probe.then((isReached) => { if (isReached) reachableOrigin = Promise.resolve(origin); });
    }
    return "";
  })();
  return reachableOrigin;
}

// Returns a presigned link at `origin`. If `origin` is empty, the link goes through the console's relay.
async function createLinkAt(origin, wanted) {
  const { url } = await callApi("POST", "/links", { ...wanted, origin });
  return origin ? url : new URL("..", location.href).href + url.slice(1);
}

// Returns a presigned link to an object, for other people to use.
export async function createSharedLink(bucket, key, more) {
  const endpoint = await callApi("GET", "/endpoint");
  return createLinkAt(endpoint.is_public ? endpoint.url : await findReachableOrigin(endpoint), { bucket, key, ...more });
}

// Returns a presigned link to an object, for previews and downloads in this browser.
export async function createBrowserLink(bucket, key, more) {
  return createLinkAt(await (reachableOrigin ?? findReachableOrigin(await callApi("GET", "/endpoint"))), { bucket, key, ...more });
}

export const SSE_C_MESSAGE = "This object is encrypted with a customer-provided key (SSE-C), so the console cannot read it.";

// Returns the metadata of an object. Throws if the content cannot be read because it is archived or uses SSE-C.
export async function getReadableMetadata(bucket, key, version) {
  const about = await callApi("GET", `${objectPath(bucket, key)}?metadata${version ? `&version=${encodeURIComponent(version)}` : ""}`);
  if (about.encryption?.mode === "SSE-C") throw new Error(SSE_C_MESSAGE);
  if (about.archived && !about.restored_until) throw new Error("This object is archived. Open it and restore it first.");
  return about;
}

const SSE = "x-amz-server-side-encryption";

// Returns the headers of a PUT that copies an object. They repeat the storage class and the encryption, which a copy
// does not inherit.
export function copyHeaders({ bucket, key, encryption, storage_class: storageClass }) {
  return {
    "x-copy-source": `${encode(bucket)}/${encode(key)}`,
    ...(storageClass && { "x-amz-storage-class": storageClass }),
    ...(encryption && { [SSE]: encryption.key ? "aws:kms" : "AES256" }),
    ...(encryption?.key && { [`${SSE}-aws-kms-key-id`]: encryption.key }),
  };
}

// Yields all keys with a prefix, in arrays of up to 1,000.
export async function* listKeyPages(bucket, prefix, signal) {
  let cursor;
  do {
    const page = await callApi("GET", bucketPath(bucket, `/objects${queryString({ prefix, limit: 1000, cursor })}`), undefined, { signal });
    yield page.objects.map(({ key }) => key);
    cursor = page.cursor;
  } while (cursor);
}
