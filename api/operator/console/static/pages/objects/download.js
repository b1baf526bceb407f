// Downloads. They run in a hidden frame, because a navigation of the page itself would ask "Leave site?" during an
// upload, and would replace the console with the response if that is an error.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { createBrowserLink, getReadableMetadata } from "../../parts/api.js";
import { toSentence } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const FRAME_LIFETIME_MS = 600000; // a download no longer needs its frame once the response has begun

let lastId = 0;

// Returns the message of the error response in a frame, if that has the console's origin.
function readError(frame) {
  try {
    return toSentence(JSON.parse(frame.contentDocument.querySelector("pre").textContent).message);
  } catch {
    return "Try again.";
  }
}

// Adds a frame for one download, and returns it. A frame loads a document only if the response is not a download.
export function addDownloadFrame() {
  const frame = Object.assign(document.createElement("iframe"), { hidden: true, name: `download-${(lastId += 1)}` });
  document.querySelector(".frame").append(frame);
  frame.addEventListener("load", () => {
    if (frame.contentDocument?.URL !== "about:blank") notify(`The download failed. ${readError(frame)}`, "bad");
  });
  setTimeout(() => frame.remove(), FRAME_LIFETIME_MS);
  return frame;
}

// Starts the browser's download of an object.
export async function download(bucket, key, version) {
  await getReadableMetadata(bucket, key, version);
  const save_as = key.split("/").filter(Boolean).pop() ?? key;
  const link = await createBrowserLink(bucket, key, { version, save_as, expires_s: 300 });
  addDownloadFrame().contentWindow.location.replace(link);
}

// A button that downloads an object. With a `label`, it shows only an icon.
export const DownloadButton = ({ bucket, objectKey, version, label, ...attributes }) => html`
  <${ActionButton} onRun=${() => download(bucket, objectKey, version)} ...${label && { class: "quiet", "aria-label": label, title: "Download" }} ...${attributes}>
    <${Icon} name="download" />${!label && " Download"}
  <//>
`;
