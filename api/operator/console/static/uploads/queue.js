// All uploads of this page. A few run at a time; a file never replaces an object unless somebody says so.

import { transfer } from "./transfer.js";

const PARALLEL = 3;

// An upload: { id, bucket, key, file, state, sent, reason }, with the state waiting, running, done, taken (the name is
// in use) or failed.
let uploads = [];
let running = 0;
let last = 0;
const watchers = new Set();
const storedWatchers = new Set();
let isTold = false;

function changed() { // at most once per frame, however many parts report progress
  if (isTold) return;
  isTold = true;
  requestAnimationFrame(() => {
    isTold = false;
    watchers.forEach((watcher) => watcher([...uploads]));
  });
}

export function watch(watcher) {
  watchers.add(watcher);
  watcher([...uploads]);
  return () => watchers.delete(watcher);
}

// Call the watcher after files are stored in a bucket: once for many that end together.
export function onStored(bucket, watcher) {
  let timer;
  const later = (stored) => {
    if (stored.bucket !== bucket) return;
    clearTimeout(timer);
    timer = setTimeout(watcher, 300);
  };
  storedWatchers.add(later);
  return () => {
    clearTimeout(timer);
    storedWatchers.delete(later);
  };
}

export function addUploads(bucket, folder, files) {
  for (const { file, name } of files) {
    uploads.push({ id: (last += 1), bucket, key: folder + name, file, state: "waiting", sent: 0, aborter: new AbortController() });
  }
  changed();
  fill();
}

function fill() {
  for (const upload of uploads) {
    if (running >= PARALLEL) return;
    if (upload.state === "waiting") run(upload);
  }
}

async function run(upload) {
  running += 1;
  upload.state = "running";
  const on = {
    progress: (bytes) => { upload.sent = bytes; changed(); },
    wait: (reason) => { upload.reason = reason; changed(); },
  };
  try {
    await transfer(upload, upload.aborter.signal, on);
    upload.state = "done";
    upload.sent = upload.file.size;
    storedWatchers.forEach((watcher) => watcher(upload));
  } catch (error) {
    upload.state = error.status === 412 ? "taken" : "failed";
    upload.reason = error.message;
  }
  running -= 1;
  changed();
  fill();
}

export function retry(upload, replaces = false) {
  Object.assign(upload, { state: "waiting", sent: 0, reason: null, replaces, aborter: new AbortController() });
  changed();
  fill();
}

export function remove(chosen) {
  const gone = new Set(chosen);
  gone.forEach((upload) => upload.aborter.abort());
  uploads = uploads.filter((upload) => !gone.has(upload));
  changed();
}
