// A table of any length: only the rows in view exist, between two empty ones that are as high as the others.

import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/preact.js";

const SPARE = 10; // rows above and below the view
const STEP = 5; // rows scrolled before others are made

// `columns`: [{ name, className, sort }]. `row(index)` returns the cells of a row, `keyOf(index)` its key. `total`: how many
// rows there are, if known. `onNear(last)`: rows up to this one are in view or near. Arrow keys, Home and End move
// between rows, to the element with the class `main` in each.
export function Rows({ label, columns, count, total = count, row, keyOf, rowClass, onNear, resetKey }) {
  const scroller = useRef();
  const active = useRef(0); // the row with the focus
  const wanted = useRef(null); // the row that gets the focus when it is there
  const [height, setHeight] = useState(44);
  const [view, setView] = useState({ first: 0, length: 40 });

  const measure = () => {
    const { scrollTop, clientHeight } = scroller.current;
    const first = Math.floor(scrollTop / height / STEP) * STEP;
    const length = Math.ceil(clientHeight / height) + STEP;
    setView((known) => (known.first === first && known.length === length ? known : { first, length }));
  };
  useLayoutEffect(() => {
    scroller.current.scrollTop = 0;
    active.current = 0;
  }, [resetKey]);
  useLayoutEffect(() => {
    const watcher = new ResizeObserver(() => {
      const made = scroller.current?.querySelector("tbody tr[data-row]");
      if (made) setHeight(made.getBoundingClientRect().height);
      if (scroller.current) measure();
    });
    watcher.observe(scroller.current);
    return () => watcher.disconnect();
  }, [height, count > 0]);

  const start = Math.max(0, Math.min(view.first, count) - SPARE);
  const end = Math.min(count, view.first + view.length + SPARE);
  useEffect(() => { onNear?.(end); }, [end, count]);
  useLayoutEffect(() => {
    if (wanted.current === null) return;
    const target = scroller.current.querySelector(`tr[data-row="${wanted.current}"] .main`);
    if (!target) return;
    active.current = wanted.current;
    wanted.current = null;
    target.focus({ preventScroll: true });
  });

  function pressed(event) {
    const moves = { ArrowDown: active.current + 1, ArrowUp: active.current - 1, Home: 0, End: count - 1 };
    if (!(event.key in moves) || event.target.matches("input:not([type=checkbox]), select") || !count) return;
    event.preventDefault();
    const next = Math.max(0, Math.min(count - 1, moves[event.key]));
    const box = scroller.current;
    const head = box.querySelector("thead").offsetHeight;
    const top = next * height;
    if (top < box.scrollTop) box.scrollTop = top;
    else if (top + height + head > box.scrollTop + box.clientHeight) box.scrollTop = top + height + head - box.clientHeight;
    wanted.current = next;
    measure();
    setView((known) => ({ ...known })); // also if the row is there already
  }
  const focused = (event) => {
    const found = event.target.closest("tr[data-row]");
    if (found) active.current = Number(found.dataset.row);
  };

  const indices = Array.from({ length: Math.max(0, end - start) }, (_, offset) => start + offset);
  const space = (rows) => rows > 0 && html`<tr aria-hidden="true"><td colspan=${columns.length} class="space" style=${{ height: rows * height }} /></tr>`;
  return html`
    <div class="rows" ref=${scroller} tabindex="0" role="region" aria-label=${label}
      onScroll=${measure} onKeyDown=${pressed} onfocusin=${focused}>
      <table aria-rowcount=${total + 1}>
        <thead><tr aria-rowindex="1">
          ${columns.map(({ name, className, sort }) => html`<th scope="col" class=${className} aria-sort=${sort}>${name}</th>`)}
        </tr></thead>
        <tbody>
          ${space(start)}
          ${indices.map((index) => html`
            <tr key=${keyOf(index)} data-row=${index} aria-rowindex=${index + 2} class=${rowClass?.(index)}>${row(index)}</tr>
          `)}
          ${space(count - end)}
        </tbody>
      </table>
    </div>
  `;
}
