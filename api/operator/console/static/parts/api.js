// Calls to the server. Each has the header that only pages of the console can send.

import { sentence } from "./format.js";

export class Failure extends Error {
  constructor(status, code, message) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

// Called when the session has ended.
let ended = () => {};
export const onEnd = (handler) => { ended = handler; };

// A proxy may serve the console below a path, which the server needs for the cookie.
export const HEADERS = { "x-console": new URL(".", location.href).pathname };

// The JSON of a response, null if it has none. Raises Failure. `body`: a value, sent as JSON.
export async function call(method, path, body, { headers, signal } = {}) {
  let response;
  try {
    response = await fetch(`api${path}`, {
      method,
      signal,
      headers: { ...HEADERS, ...headers },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Failure(0, "NoConnection", "The server cannot be reached. Check the connection and try again.");
  }
  const text = await response.text();
  return result(response.status, text);
}

// The value of a response, or its Failure.
export function result(status, text) {
  let value = null;
  try {
    value = text ? JSON.parse(text) : null;
  } catch {
    if (status < 400) throw new Failure(status, "BadResponse", "The server sent a response that is not valid.");
  }
  if (status < 400) return value;
  if (status === 401) ended();
  const failure = new Failure(status, value?.code ?? "Error", sentence(value?.message ?? `The server returned error ${status}`));
  throw Object.assign(failure, { operation: value?.operation }); // of a transaction
}

// The result of slow work on the operator port, whose failure may come after the status 200.
export async function postSlow(path, body, signal) {
  const done = await call("POST", path, body, { signal }).catch((error) => {
    if (error instanceof Failure || error.name === "AbortError") throw error;
    throw new Failure(0, "NoConnection", "The connection was lost, so the result is not known. Try again.");
  });
  if (done.error) throw new Failure(done.error.status, done.error.code, sentence(done.error.message));
  return done;
}

// For `catch`: the value `none` if there is no such thing yet.
export const orNone = (none) => (error) => {
  if (error.status === 404 && error.code !== "NoSuchBucket") return none;
  throw error;
};

export const iam = (Action, parameters) => call("POST", "/iam", { Action, ...parameters });

// Whether the session may do an action of administrators, such as `ReadStatus`.
export const may = (session, action) => session.actions.includes(`trilith:${action}`);

// A list from XML: empty ones have no items to tell that they are lists.
export const listed = (value) => (Array.isArray(value) ? value : []);

// All pages of a list of IAM.
export async function all(action, field, parameters = {}) {
  const found = [];
  let Marker;
  do {
    const page = await iam(action, { ...parameters, MaxItems: "1000", ...(Marker && { Marker }) });
    found.push(...listed(page[field]));
    Marker = page.IsTruncated === "true" ? page.Marker : undefined;
  } while (Marker);
  return found;
}

const encoded = encodeURIComponent; // also of slashes, because browsers would shorten a/../b

export const bucketPath = (bucket, rest = "") => `/rest/buckets/${encoded(bucket)}${rest}`;
export const objectPath = (bucket, key) => bucketPath(bucket, `/objects/${encoded(key)}`);
export const s3Path = (bucket, key, query) => `/s3/${encoded(bucket)}${key ? `/${encoded(key)}` : ""}?${query}`;

export function query(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== "");
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

const REACH_MS = 5000;
let reached; // the promise of `reachedOrigin`

// Whether an address leads to this cluster's object port. Outside a container, another server may have the port's number.
const isObjectPort = (origin, cluster) =>
  fetch(`${origin}/.well-known/trilith/ports.json?cluster=${cluster}`, { signal: AbortSignal.timeout(REACH_MS) })
    .then((response) => response.json())
    .then((found) => found.cluster_id === cluster && found.serves === "object")
    .catch(() => false);

// The address at which this browser reaches the object port and accepts its certificate; '' if there is none.
export function reachedOrigin({ origins, cluster_id: cluster }) {
  reached ??= (async () => {
    for (const origin of origins) if (await isObjectPort(origin, cluster)) return origin;
    return "";
  })();
  return reached;
}

// Without an origin, the console relays the object.
async function linkAt(origin, wanted) {
  const { url } = await call("POST", "/links", { ...wanted, origin });
  return origin ? url : new URL("..", location.href).href + url.slice(1);
}

// A link to an object that others can use.
export async function link(bucket, key, more) {
  const endpoint = await call("GET", "/endpoint");
  return linkAt(endpoint.is_public ? endpoint.url : await reachedOrigin(endpoint), { bucket, key, ...more });
}

// A link for this browser itself.
export async function ownLink(bucket, key, more) {
  return linkAt(await (reached ?? reachedOrigin(await call("GET", "/endpoint"))), { bucket, key, ...more });
}

export const CUSTOMER_KEY = "This object is encrypted with a client's own key, so only that client can read it.";

// The metadata of an object. Fails if the console cannot read its content.
export async function readable(bucket, key, version) {
  const about = await call("GET", `${objectPath(bucket, key)}?metadata${version ? `&version=${encodeURIComponent(version)}` : ""}`);
  if (about.encryption?.mode === "SSE-C") throw new Error(CUSTOMER_KEY);
  if (about.archived && !about.restored_until) throw new Error("This object is in an archive. Open it and restore it first.");
  return about;
}

const SSE = "x-amz-server-side-encryption";

// The headers of a PUT that copies the object with this metadata. By itself, a copy inherits neither class nor encryption.
export function copyHeaders({ bucket, key, encryption, storage_class: storageClass }) {
  return {
    "x-copy-source": `${encoded(bucket)}/${encoded(key)}`,
    ...(storageClass && { "x-amz-storage-class": storageClass }),
    ...(encryption && { [SSE]: encryption.key ? "aws:kms" : "AES256" }),
    ...(encryption?.key && { [`${SSE}-aws-kms-key-id`]: encryption.key }),
  };
}

// All keys with a prefix, a thousand at a time.
export async function* keysBelow(bucket, prefix, signal) {
  let cursor;
  do {
    const page = await call("GET", bucketPath(bucket, `/objects${query({ prefix, limit: 1000, cursor })}`), undefined, { signal });
    yield page.objects.map(({ key }) => key);
    cursor = page.cursor;
  } while (cursor);
}

// Let the browser save an object as a file.
export async function download(bucket, key, version) {
  await readable(bucket, key, version);
  const save_as = key.split("/").filter(Boolean).pop() ?? key;
  location.assign(await ownLink(bucket, key, { version, save_as, expires_s: 300 }));
}
