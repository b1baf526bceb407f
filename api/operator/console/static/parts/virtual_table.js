// A virtualized table of any length. Only the visible rows are rendered, and two spacer rows take up the height of the
// others.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

const OVERSCAN_ROWS = 10; // extra rows rendered above and below the visible ones
const SCROLL_STEP_ROWS = 5; // the table renders again after scrolling by this many rows

// `columns` is [{ name, className, sort }]. `row(index)` returns the cells of a row, and `keyOf(index)` its key.
// `total` is the total number of rows, if known. `onNear(last)` is called with the end of the rendered range. The arrow
// keys, Home and End move the focus between rows, to each row's element with the class `main`.
export function VirtualTable({ label, columns, count, total = count, row, keyOf, rowClass, onNear, resetKey }) {
  const scroller = useRef();
  const active = useRef(0); // the row with the focus
  const pendingFocus = useRef(null); // the row to focus once it is rendered
  const [height, setHeight] = useState(44);
  const [view, setView] = useState({ first: 0, length: 40 });

  const measure = () => {
    const { scrollTop, clientHeight } = scroller.current;
    const first = Math.floor(scrollTop / height / SCROLL_STEP_ROWS) * SCROLL_STEP_ROWS;
    const length = Math.ceil(clientHeight / height) + SCROLL_STEP_ROWS;
    setView((known) => (known.first === first && known.length === length ? known : { first, length }));
  };
  useLayoutEffect(() => {
    scroller.current.scrollTop = 0;
    active.current = 0;
  }, [resetKey]);
  useLayoutEffect(() => {
    const watcher = new ResizeObserver(() => {
      const renderedRow = scroller.current?.querySelector("tbody tr[data-row]");
      if (renderedRow) setHeight(renderedRow.getBoundingClientRect().height);
      if (scroller.current) measure();
    });
    watcher.observe(scroller.current);
    return () => watcher.disconnect();
  }, [height, count > 0]);

  const start = Math.max(0, Math.min(view.first, count) - OVERSCAN_ROWS);
  const end = Math.min(count, view.first + view.length + OVERSCAN_ROWS);
  useEffect(() => { onNear?.(end); }, [end, count]);
  useLayoutEffect(() => {
    if (pendingFocus.current === null) return;
    const target = scroller.current.querySelector(`tr[data-row="${pendingFocus.current}"] .main`);
    if (!target) return;
    active.current = pendingFocus.current;
    pendingFocus.current = null;
    target.focus({ preventScroll: true });
  });

  function handleKeyDown(event) {
    const moves = { ArrowDown: active.current + 1, ArrowUp: active.current - 1, Home: 0, End: count - 1 };
    if (!(event.key in moves) || event.target.matches("input:not([type=checkbox]), select") || !count) return;
    event.preventDefault();
    const next = Math.max(0, Math.min(count - 1, moves[event.key]));
    const box = scroller.current;
    const head = box.querySelector("thead").offsetHeight;
    const top = next * height;
    if (top < box.scrollTop) box.scrollTop = top;
    else if (top + height + head > box.scrollTop + box.clientHeight) box.scrollTop = top + height + head - box.clientHeight;
    pendingFocus.current = next;
    measure();
    setView((known) => ({ ...known })); // forces a render, even if the row is already visible
  }
  const handleFocus = (event) => {
    const found = event.target.closest("tr[data-row]");
    if (found) active.current = Number(found.dataset.row);
  };

  const indices = Array.from({ length: Math.max(0, end - start) }, (_, offset) => start + offset);
  const spacerRow = (rows) => rows > 0 && html`<tr aria-hidden="true"><td colspan=${columns.length} class="space" style=${{ height: `${rows * height}px` }} /></tr>`;
  return html`
    <div class="rows" ref=${scroller} tabindex="0" role="region" aria-label=${label}
      onScroll=${measure} onKeyDown=${handleKeyDown} onfocusin=${handleFocus}>
      <table aria-rowcount=${total + 1}>
        <thead><tr aria-rowindex="1">
          ${columns.map(({ name, className, sort }) => html`<th scope="col" class=${className} aria-sort=${sort}>${name}</th>`)}
        </tr></thead>
        <tbody>
          ${spacerRow(start)}
          ${indices.map((index) => html`
            <tr key=${keyOf(index)} data-row=${index} aria-rowindex=${index + 2} class=${rowClass?.(index)}>${row(index)}</tr>
          `)}
          ${spacerRow(count - end)}
        </tbody>
      </table>
    </div>
  `;
}
