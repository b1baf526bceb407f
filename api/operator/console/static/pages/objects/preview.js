// Previews of images, text, PDFs, video and audio. Text is shown in a sandboxed frame.

import { html, useState } from "../../vendor/preact.js";
import { createBrowserLink } from "../../parts/api.js";
import { useLoaded } from "../../parts/fields.js";
import { formatSize } from "../../parts/format.js";

const TEXT_BYTES_MAX = 2 * 1024 * 1024;
const LINK_LIFETIME_S = 3600; // long enough for a video that is paused for a while

const TEXT = "text/plain; charset=utf-8";
const PDF = "application/pdf";
const TEXT_TYPES = /^(text\/|application\/(.*\+)?(json|xml|yaml|toml|javascript|sql|x-sh))/;

// Content types by file extension, for objects with a generic content type, which many clients use.
const TYPES_BY_EXTENSION = [
  [/\.(avif|bmp|gif|ico|jpe?g|png|svg|webp)$/i, "image/"],
  [/\.(m4v|mov|mp4|ogv|webm)$/i, "video/"],
  [/\.(aac|flac|m4a|mp3|oga|ogg|opus|wav)$/i, "audio/"],
  [/\.pdf$/i, PDF],
  [/\.(c|cfg|conf|cpp|css|csv|go|h|html?|ini|java|js|json|jsonl|log|md|mjs|py|rb|rs|rst|sh|sql|svg|toml|ts|tsv|txt|xml|ya?ml)$/i, "text/"],
];

const ICONS = { image: "image", video: "video", audio: "video", text: "file", pdf: "file" };

// Returns { kind, icon } for an object. The kind is image, video, audio, text, pdf, or '' if there is no preview.
export function kindOf({ key, content_type: type = "" }) {
  const known = !type || type === "application/octet-stream" || type === "binary/octet-stream"
    ? TYPES_BY_EXTENSION.find(([name]) => name.test(key))?.[1] ?? ""
    : type;
  const kind = TEXT_TYPES.test(known) ? "text" : known.startsWith(PDF) ? "pdf" : known.split("/")[0];
  return kind in ICONS ? { kind, icon: ICONS[kind] } : { kind: "", icon: "file" };
}

export function Preview({ bucket, entry }) {
  const { kind } = kindOf(entry);
  const tooLong = kind === "text" && entry.size > TEXT_BYTES_MAX;
  const shown = kind && !tooLong && entry.size > 0 && (kind !== "pdf" || navigator.pdfViewerEnabled);
  const content_type = { text: TEXT, pdf: PDF }[kind];
  const link = useLoaded(
    () => (shown ? createBrowserLink(bucket, entry.key, { expires_s: LINK_LIFETIME_S, version: entry.version_id ?? undefined, content_type, inline: true }) : ""),
    [bucket, entry.key, entry.version_id],
  );
  const [isBroken, setBroken] = useState(false);
  const broken = () => setBroken(true);
  if (tooLong) return html`<p class="preview none">Text files larger than ${formatSize(TEXT_BYTES_MAX)} have no preview.</p>`;
  if (!shown) return null;
  if (isBroken || link.error) return html`<div class="preview failed ${kind}">There is no preview of this file.</div>`;
  if (!link.data) return html`<div class="preview ${kind}" aria-busy="true" />`;
  const name = entry.key.split("/").pop();
  switch (kind) {
    case "image":
      return html`<div class="preview image"><img src=${link.data} alt=${`Preview of ${name}`} onError=${broken} /></div>`;
    case "video":
      return html`<div class="preview video"><video src=${link.data} controls preload="metadata" onError=${broken} /></div>`;
    case "audio":
      return html`<div class="preview audio"><audio src=${link.data} controls preload="metadata" onError=${broken} /></div>`;
    case "pdf": // the PDF viewer fails in a sandbox; the link forces the PDF type, so HTML cannot load here
      return html`<iframe class="preview pdf" src=${link.data} title=${`Preview of ${name}`} />`;
    default:
      return html`<iframe class="preview text" sandbox="" src=${link.data} title=${`Preview of ${name}`} />`;
  }
}
