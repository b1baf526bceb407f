// Uploads one file. A large file is sent as a multipart upload, which can be resumed after a page reload: the browser
// keeps the upload id in local storage, and the server lists the parts that it has received.

import { contentTypeOf } from "./files.js";
import { ApiError, CONSOLE_HEADERS, bucketPath, callApi, objectPath, parseResponse, queryString } from "../parts/api.js";

const MIB = 1024 * 1024;
const PART_BYTES = 16 * MIB;
const PARTS_MAX = 10000;
const PARALLEL = 3;
const RETRY_DELAYS_MS = [1000, 2000, 5000, 10000, 30000]; // delays between retries; the last delay repeats
const STORAGE_KEY = "trilith-uploads";

// ---- unfinished uploads, keyed by bucket, key, file size and modification time

export const unfinishedUploads = () => JSON.parse(localStorage.getItem(STORAGE_KEY) ?? "{}");

export const forgetUnfinishedUploads = () => localStorage.removeItem(STORAGE_KEY);

function storeUploadState(id, upload) {
  const all = unfinishedUploads();
  if (upload) all[id] = upload;
  else delete all[id];
  localStorage.setItem(STORAGE_KEY, JSON.stringify(all));
}

const idOf = ({ bucket, key, file }) => JSON.stringify([bucket, key, file.size, file.lastModified]);

export async function abortUpload(id) {
  const { bucket, key, upload_id } = unfinishedUploads()[id];
  await callApi("DELETE", `${bucketPath(bucket, `/uploads/${upload_id}`)}${queryString({ key })}`).catch((error) => {
    if (error.status !== 404) throw error;
  });
  storeUploadState(id, null);
}

// ---- requests

// Sends a request with XMLHttpRequest, because fetch does not report upload progress. Throws ApiError, with status 0 if
// there was no response.
function send(method, path, body, headers, signal, onProgress) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const stop = () => request.abort();
    const end = (settle) => {
      signal.removeEventListener("abort", stop);
      settle();
    };
    request.open(method, `api${path}`);
    Object.entries({ ...CONSOLE_HEADERS, ...headers }).forEach(([name, value]) => request.setRequestHeader(name, value));
    request.upload.onprogress = (event) => onProgress(event.loaded);
    request.onload = () => end(() => {
      try {
        resolve(parseResponse(request.status, request.responseText));
      } catch (error) {
        reject(error);
      }
    });
    request.onerror = () => end(() => reject(new ApiError(0, "NoConnection", "The connection was lost.")));
    request.onabort = () => end(() => reject(new DOMException("stopped", "AbortError")));
    signal.addEventListener("abort", stop);
    if (signal.aborted) stop();
    else request.send(body);
  });
}

const pause = (ms, signal) => new Promise((resolve) => {
  const timer = setTimeout(resolve, ms);
  const now = () => { clearTimeout(timer); resolve(); };
  addEventListener("online", now, { once: true });
  signal.addEventListener("abort", now, { once: true });
});

// Retries `attempt` after transient errors until it succeeds. `onWait` receives the error message before each retry,
// and null after a retry succeeds.
async function retryTransient(attempt, signal, onWait) {
  for (let round = 0; ; round += 1) {
    try {
      const value = await attempt();
      if (round) onWait(null);
      return value;
    } catch (error) {
      const isTransient = error.status === 0 || error.status === 408 || error.status === 503;
      if (!isTransient || signal.aborted) throw error;
      onWait(error.message);
      await pause(RETRY_DELAYS_MS[Math.min(round, RETRY_DELAYS_MS.length - 1)], signal);
      if (signal.aborted) throw new DOMException("stopped", "AbortError");
    }
  }
}

// Returns the header with the body's SHA-256, which the server verifies. Browsers can compute it only over HTTPS or on
// localhost.
async function digestHeader(blob) {
  if (!crypto.subtle) return {};
  const bytes = new Uint8Array(await crypto.subtle.digest("SHA-256", await blob.arrayBuffer()));
  return { "repr-digest": `sha-256=:${btoa(String.fromCharCode(...bytes))}:` };
}

// ---- one file

// Uploads one file. `replaces` allows overwriting an existing object. `on` is { progress(bytes), wait(reason) }. Throws
// ApiError (PreconditionFailed) if the key exists and `replaces` is false.
export async function uploadFile({ bucket, key, file, replaces }, signal, on) {
  const type = await contentTypeOf(file);
  const condition = replaces ? {} : { "if-none-match": "*" };
  if (file.size <= PART_BYTES) {
    const headers = { "content-type": type, ...condition, ...(await digestHeader(file)), "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
    return retryTransient(() => send("PUT", objectPath(bucket, key), file, headers, signal, on.progress), signal, on.wait);
  }
  if (!replaces) await throwIfExists(bucket, key);
  const id = idOf({ bucket, key, file });
  const upload = await retryTransient(() => openMultipartUpload(id, { bucket, key, file, type }, signal), signal, on.wait);
  const path = bucketPath(bucket, `/uploads/${upload.upload_id}`);
  await sendParts(path, { key, file }, upload, signal, on);
  const headers = { ...condition, "idempotency-key": upload.upload_id };
  const written = await retryTransient(() => callApi("POST", path + queryString({ key }), { size: file.size }, { headers, signal }), signal, on.wait);
  storeUploadState(id, null);
  return written;
}

async function throwIfExists(bucket, key) {
  try {
    await callApi("GET", `${objectPath(bucket, key)}?metadata`);
  } catch {
    return; // missing or not readable; completing the upload checks again
  }
  throw new ApiError(412, "PreconditionFailed", "An object with this name already exists.");
}

// Resumes or creates the multipart upload of a file. Returns { upload_id, part_bytes, parts }, where `parts` has the
// parts already uploaded.
async function openMultipartUpload(id, { bucket, key, file, type }, signal) {
  const known = unfinishedUploads()[id];
  if (known) {
    try {
      return { ...known, parts: await listUploadedParts(known, signal) };
    } catch (error) {
      if (error.status !== 404) throw error;
    }
  }
  const part_bytes = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX / MIB) * MIB);
  const path = bucketPath(bucket, "/uploads") + queryString({ key });
  const { upload_id } = await callApi("POST", path, undefined, { headers: { "content-type": type }, signal });
  const made = { bucket, key, upload_id, part_bytes, size: file.size };
  storeUploadState(id, made);
  return { ...made, parts: new Map() };
}

async function listUploadedParts({ bucket, key, upload_id }, signal) {
  const parts = new Map();
  let cursor;
  do {
    const path = bucketPath(bucket, `/uploads/${upload_id}`) + queryString({ key, cursor, limit: 1000 });
    const page = await callApi("GET", path, undefined, { signal });
    for (const { number, size } of page.parts) parts.set(number, size);
    cursor = page.cursor;
  } while (cursor);
  return parts;
}

async function sendParts(path, { key, file }, { part_bytes, parts }, signal, on) {
  const sent = new Map(parts); // bytes sent, by part number
  const left = [];
  for (let number = 1; (number - 1) * part_bytes < file.size; number += 1) {
    const blob = file.slice((number - 1) * part_bytes, number * part_bytes);
    if (parts.get(number) !== blob.size) left.push({ number, blob });
  }
  const reportProgress = () => on.progress([...sent.values()].reduce((sum, bytes) => sum + bytes, 0));
  reportProgress();
  const work = async () => {
    for (let next = left.shift(); next; next = left.shift()) {
      const { number, blob } = next;
      const progress = (bytes) => {
        sent.set(number, Math.min(bytes, blob.size));
        reportProgress();
      };
      const attempt = async () => send("PUT", `${path}/parts/${number}${queryString({ key })}`, blob, await digestHeader(blob), signal, progress);
      await retryTransient(attempt, signal, on.wait);
      progress(blob.size);
    }
  };
  await Promise.all(Array.from({ length: PARALLEL }, work));
}
