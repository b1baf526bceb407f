// The files that somebody dropped or chose, with their paths in folders.

const entryFile = (entry) => new Promise((resolve, reject) => { entry.file(resolve, reject); });

async function* below(entry, path) {
  if (entry.isFile) {
    yield { file: await entryFile(entry), name: path + entry.name };
    return;
  }
  const reader = entry.createReader();
  for (;;) { // a hundred entries at a time
    const entries = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); });
    if (!entries.length) return;
    for (const inner of entries) yield* below(inner, `${path}${entry.name}/`);
  }
}

// [{ file, name }] of a drop, which may have folders.
export async function filesOfDrop(transfer) {
  const entries = [...transfer.items].map((item) => item.webkitGetAsEntry?.()).filter(Boolean); // before any wait
  const plain = [...transfer.files].map((file) => ({ file, name: file.name }));
  if (!entries.length) return plain;
  const found = [];
  for (const entry of entries) for await (const each of below(entry, "")) found.push(each);
  return found;
}

// The same of an input, which is emptied, so that the same file can be chosen again.
export function filesOfInput(input) {
  const found = [...input.files].map((file) => ({ file, name: file.webkitRelativePath || file.name }));
  input.value = "";
  return found;
}
