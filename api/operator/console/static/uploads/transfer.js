// Sends one file. Large ones go in parts as a multipart upload, which can be continued after a reload: what is needed
// for that is kept in the browser's storage, and the server knows the parts that it has.

import { Failure, HEADERS, bucketPath, call, objectPath, query, result } from "../parts/api.js";

const MIB = 1024 * 1024;
const PART_BYTES = 16 * MIB;
const PARTS_MAX = 10000;
const PARALLEL = 3;
const WAITS_MS = [1000, 2000, 5000, 10000, 30000]; // between attempts; the last one repeats
const STORED = "trilith-uploads";

// ---- uploads that are not complete, by what identifies the file

export const started = () => JSON.parse(localStorage.getItem(STORED) ?? "{}");

function keep(id, upload) {
  const all = started();
  if (upload) all[id] = upload;
  else delete all[id];
  localStorage.setItem(STORED, JSON.stringify(all));
}

const idOf = ({ bucket, key, file }) => JSON.stringify([bucket, key, file.size, file.lastModified]);

export async function abandon(id) {
  const { bucket, key, upload_id } = started()[id];
  await call("DELETE", `${bucketPath(bucket, `/uploads/${upload_id}`)}${query({ key })}`).catch((error) => {
    if (error.status !== 404) throw error;
  });
  keep(id, null);
}

// ---- requests

// Send a body with progress, which fetch does not have. Raises Failure; status 0: there was no response.
function send(method, path, body, headers, signal, onProgress) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    const stop = () => request.abort();
    const end = (settle) => {
      signal.removeEventListener("abort", stop);
      settle();
    };
    request.open(method, `api${path}`);
    Object.entries({ ...HEADERS, ...headers }).forEach(([name, value]) => request.setRequestHeader(name, value));
    request.upload.onprogress = (event) => onProgress(event.loaded);
    request.onload = () => end(() => {
      try {
        resolve(result(request.status, request.responseText));
      } catch (error) {
        reject(error);
      }
    });
    request.onerror = () => end(() => reject(new Failure(0, "NoConnection", "The connection is lost.")));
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

// Repeat what failed without an effect, or may be repeated, until it works. `onWait` gets the reason, then null.
async function insist(attempt, signal, onWait) {
  for (let round = 0; ; round += 1) {
    try {
      const value = await attempt();
      if (round) onWait(null);
      return value;
    } catch (error) {
      const isPassing = error.status === 0 || error.status === 408 || error.status === 503;
      if (!isPassing || signal.aborted) throw error;
      onWait(error.message);
      await pause(WAITS_MS[Math.min(round, WAITS_MS.length - 1)], signal);
      if (signal.aborted) throw new DOMException("stopped", "AbortError");
    }
  }
}

// The header with the SHA-256 of a body, which the server checks. Browsers compute it only with HTTPS or on this host.
async function digest(blob) {
  if (!crypto.subtle) return {};
  const bytes = new Uint8Array(await crypto.subtle.digest("SHA-256", await blob.arrayBuffer()));
  return { "repr-digest": `sha-256=:${btoa(String.fromCharCode(...bytes))}:` };
}

// ---- one file

// `replaces`: another object may have the key. `on`: { progress(bytes), wait(reason) }. Raises Failure
// (PreconditionFailed) if the key is taken.
export async function transfer({ bucket, key, file, replaces }, signal, on) {
  const type = file.type || "application/octet-stream";
  const condition = replaces ? {} : { "if-none-match": "*" };
  if (file.size <= PART_BYTES) {
    const headers = { "content-type": type, ...condition, ...(await digest(file)), "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
    return insist(() => send("PUT", objectPath(bucket, key), file, headers, signal, on.progress), signal, on.wait);
  }
  if (!replaces) await refuseTaken(bucket, key);
  const id = idOf({ bucket, key, file });
  const upload = await insist(() => open(id, { bucket, key, file, type }, signal), signal, on.wait);
  const path = bucketPath(bucket, `/uploads/${upload.upload_id}`);
  await sendParts(path, { key, file }, upload, signal, on);
  const headers = { ...condition, "idempotency-key": upload.upload_id };
  const written = await insist(() => call("POST", path + query({ key }), undefined, { headers, signal }), signal, on.wait);
  keep(id, null);
  return written;
}

async function refuseTaken(bucket, key) {
  try {
    await call("GET", `${objectPath(bucket, key)}?metadata`);
  } catch {
    return; // there is none, or the key may not see it: the end of the upload decides
  }
  throw new Failure(412, "PreconditionFailed", "There is an object with this name.");
}

// The upload of this file: { upload_id, part_bytes, parts }, with the parts that the server has.
async function open(id, { bucket, key, file, type }, signal) {
  const known = started()[id];
  if (known) {
    try {
      return { ...known, parts: await partsOf(known, signal) };
    } catch (error) {
      if (error.status !== 404) throw error;
    }
  }
  const part_bytes = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX / MIB) * MIB);
  const path = bucketPath(bucket, "/uploads") + query({ key });
  const { upload_id } = await call("POST", path, undefined, { headers: { "content-type": type }, signal });
  const made = { bucket, key, upload_id, part_bytes, size: file.size };
  keep(id, made);
  return { ...made, parts: new Map() };
}

async function partsOf({ bucket, key, upload_id }, signal) {
  const parts = new Map();
  let cursor;
  do {
    const path = bucketPath(bucket, `/uploads/${upload_id}`) + query({ key, cursor, limit: 1000 });
    const page = await call("GET", path, undefined, { signal });
    for (const { number, size } of page.parts) parts.set(number, size);
    cursor = page.cursor;
  } while (cursor);
  return parts;
}

async function sendParts(path, { key, file }, { part_bytes, parts }, signal, on) {
  const sent = new Map(parts); // bytes by part
  const left = [];
  for (let number = 1; (number - 1) * part_bytes < file.size; number += 1) {
    const blob = file.slice((number - 1) * part_bytes, number * part_bytes);
    if (parts.get(number) !== blob.size) left.push({ number, blob });
  }
  const tell = () => on.progress([...sent.values()].reduce((sum, bytes) => sum + bytes, 0));
  tell();
  const work = async () => {
    for (let next = left.shift(); next; next = left.shift()) {
      const { number, blob } = next;
      const progress = (bytes) => {
        sent.set(number, Math.min(bytes, blob.size));
        tell();
      };
      const attempt = async () => send("PUT", `${path}/parts/${number}${query({ key })}`, blob, await digest(blob), signal, progress);
      await insist(attempt, signal, on.wait);
      progress(blob.size);
    }
  };
  await Promise.all(Array.from({ length: PARALLEL }, work));
}
