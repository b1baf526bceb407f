// The upload queue of this page. A few uploads run concurrently. An upload never overwrites an object unless the user
// confirms it.

import { abortUpload, forgetUnfinishedUploads, unfinishedUploads, uploadFile } from "./transfer.js";

const PARALLEL = 3;

// Each upload is { id, bucket, key, file, state, sent, reason }. The state is waiting, running, done, failed, or
// conflict (an object with that key exists).
let uploads = [];
let running = 0;
let lastId = 0;
const watchers = new Set();
const storedWatchers = new Set();
let isNotifyScheduled = false;

function notifyWatchers() { // notifies the watchers at most once per animation frame
  if (isNotifyScheduled) return;
  isNotifyScheduled = true;
  requestAnimationFrame(() => {
    isNotifyScheduled = false;
    watchers.forEach((watcher) => watcher([...uploads]));
  });
}

export function watch(watcher) {
  watchers.add(watcher);
  watcher([...uploads]);
  return () => watchers.delete(watcher);
}

// Calls `watcher` after uploads to `bucket` finish. Uploads that finish close together cause a single call.
export function onStored(bucket, watcher) {
  let timer;
  const scheduleCall = (stored) => {
    if (stored.bucket !== bucket) return;
    clearTimeout(timer);
    timer = setTimeout(watcher, 300);
  };
  storedWatchers.add(scheduleCall);
  return () => {
    clearTimeout(timer);
    storedWatchers.delete(scheduleCall);
  };
}

export function addUploads(bucket, folder, files) {
  for (const { file, name } of files) {
    uploads.push({ id: (lastId += 1), bucket, key: folder + name, file, state: "waiting", sent: 0, aborter: new AbortController() });
  }
  notifyWatchers();
  startWaitingUploads();
}

function startWaitingUploads() {
  for (const upload of uploads) {
    if (running >= PARALLEL) return;
    if (upload.state === "waiting") run(upload);
  }
}

async function run(upload) {
  running += 1;
  upload.state = "running";
  const on = {
    progress: (bytes) => { upload.sent = bytes; notifyWatchers(); },
    wait: (reason) => { upload.reason = reason; notifyWatchers(); },
  };
  try {
    await uploadFile(upload, upload.aborter.signal, on);
    upload.state = "done";
    upload.sent = upload.file.size;
    storedWatchers.forEach((watcher) => watcher(upload));
  } catch (error) {
    upload.state = error.status === 412 ? "conflict" : "failed";
    upload.reason = error.message;
  }
  running -= 1;
  notifyWatchers();
  startWaitingUploads();
}

export function retry(upload, replaces = false) {
  Object.assign(upload, { state: "waiting", sent: 0, reason: null, replaces, aborter: new AbortController() });
  notifyWatchers();
  startWaitingUploads();
}

export function remove(chosen) {
  const removed = new Set(chosen);
  removed.forEach((upload) => upload.aborter.abort());
  uploads = uploads.filter((upload) => !removed.has(upload));
  notifyWatchers();
}

const isRunning = () => uploads.some(({ state }) => state === "running" || state === "waiting");

addEventListener("beforeunload", (event) => {
  if (isRunning()) event.preventDefault();
});

export const hasUnfinishedUploads = () => isRunning() || Object.keys(unfinishedUploads()).length > 0;

// Stops all uploads, and frees their parts on the server if it can be reached.
export function abortUploads() {
  remove(uploads);
  return Promise.allSettled(Object.keys(unfinishedUploads()).map(abortUpload));
}

// Stops all uploads, and removes every trace of them from the browser.
export function forgetUploads() {
  remove(uploads);
  forgetUnfinishedUploads();
}
