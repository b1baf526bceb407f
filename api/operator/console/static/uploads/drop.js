// Receives the files that the user drops on the page.

import { useEffect, useRef, useState } from "../vendor/preact.js";
import { filesOfDrop } from "./files.js";

// Passes the files that are dropped anywhere on the page to `onFiles`. Returns whether files are being dragged over the
// page.
export function useDrop(onFiles) {
  const [isOver, setOver] = useState(false);
  const latest = useRef(onFiles);
  latest.current = onFiles;
  useEffect(() => {
    let dragDepth = 0;
    const hasFiles = (event) => event.dataTransfer?.types.includes("Files");
    const handlers = {
      dragenter: () => setOver((dragDepth += 1) > 0),
      dragleave: () => setOver((dragDepth -= 1) > 0),
      dragover: () => {},
      drop: async (event) => {
        dragDepth = 0;
        setOver(false);
        latest.current(await filesOfDrop(event.dataTransfer));
      },
    };
    const listeners = Object.entries(handlers).map(([name, handle]) => [name, (event) => {
      if (!hasFiles(event)) return;
      event.preventDefault();
      handle(event);
    }]);
    listeners.forEach(([name, listener]) => addEventListener(name, listener));
    return () => listeners.forEach(([name, listener]) => removeEventListener(name, listener));
  }, []);
  return isOver;
}
