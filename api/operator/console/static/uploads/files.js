// Collects the files that the user dropped or picked, with their relative paths, and determines their types.

const SAMPLE_BYTES = 1024 * 1024;

const entryFile = (entry) => new Promise((resolve, reject) => { entry.file(resolve, reject); });

async function* walkEntry(entry, path) {
  if (entry.isFile) {
    yield { file: await entryFile(entry), name: path + entry.name };
    return;
  }
  const reader = entry.createReader();
  for (;;) { // readEntries returns at most 100 entries per call
    const entries = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); });
    if (!entries.length) return;
    for (const inner of entries) yield* walkEntry(inner, `${path}${entry.name}/`);
  }
}

// Returns [{ file, name }] for a drop, including the files in dropped folders.
export async function filesOfDrop(transfer) {
  const entries = [...transfer.items].map((item) => item.webkitGetAsEntry?.()).filter(Boolean); // must run before the first await
  const plain = [...transfer.files].map((file) => ({ file, name: file.name }));
  if (!entries.length) return plain;
  const found = [];
  for (const entry of entries) for await (const each of walkEntry(entry, "")) found.push(each);
  return found;
}

// Returns [{ file, name }] for a file input, and clears the input so that the same file can be picked again.
export function filesOfInput(input) {
  const found = [...input.files].map((file) => ({ file, name: file.webkitRelativePath || file.name }));
  input.value = "";
  return found;
}

// Returns the content type of a file. A browser reports no character set, and would show a text without one in a
// legacy encoding. A text that begins with ASCII alone may declare its own character set, unless it is plain text.
export async function contentTypeOf(file) {
  if (!file.type.startsWith("text/")) return file.type || "application/octet-stream";
  const sample = await file.slice(0, SAMPLE_BYTES).arrayBuffer();
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(sample, { stream: file.size > SAMPLE_BYTES });
    return text.length === sample.byteLength && /html|xml|css/.test(file.type) ? file.type : `${file.type}; charset=utf-8`;
  } catch {
    return file.type; // the text has another encoding
  }
}
