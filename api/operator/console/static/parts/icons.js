// Line icons on a 24 x 24 grid. They are hidden from screen readers, because the adjacent text or the button's label
// has the same meaning.

import { html } from "../vendor/preact.js";

const PATHS = {
  bucket: "M4 7c0 1.7 3.6 3 8 3s8-1.3 8-3-3.6-3-8-3-8 1.3-8 3Zm0 0 2 12c.3 1.1 2.8 2 6 2s5.7-.9 6-2l2-12",
  overview: "M4 13h4l2.5-7 4 12 2.5-5h3",
  users: "M9 11a3.5 3.5 0 1 0 0-7 3.5 3.5 0 0 0 0 7Zm-6 9c0-3.3 2.7-5.5 6-5.5s6 2.2 6 5.5M16 4.3a3.5 3.5 0 0 1 0 6.4M18 15c1.8.8 3 2.5 3 5",
  group: "M12 11a3 3 0 1 0 0-6 3 3 0 0 0 0 6Zm-5.5 8.5c0-3 2.4-5 5.5-5s5.5 2 5.5 5M5.5 7.5a2.2 2.2 0 0 0 0 4.4M2.5 18c0-1.5.7-2.7 2-3.4M18.5 7.5a2.2 2.2 0 0 1 0 4.4M21.5 18c0-1.5-.7-2.7-2-3.4",
  person: "M12 11.5a3.75 3.75 0 1 0 0-7.5 3.75 3.75 0 0 0 0 7.5ZM5 20c0-3.3 3-5.5 7-5.5s7 2.2 7 5.5",
  policy: "M12 3 5 6v5.5c0 4.5 3 8 7 9.5 4-1.5 7-5 7-9.5V6l-7-3Zm-3 9 2.2 2.2L15.5 10",
  send: "M20.5 3.5 3.5 10l7 3.5 3.5 7 6.5-17ZM10.5 13.5l10-10",
  globe: "M12 20.5a8.5 8.5 0 1 0 0-17 8.5 8.5 0 0 0 0 17ZM3.5 12h17M12 3.5c-4.5 4.5-4.5 12.5 0 17M12 3.5c4.5 4.5 4.5 12.5 0 17",
  folder: "M3.5 18V6.5A1.5 1.5 0 0 1 5 5h4.5l2 2.5H19A1.5 1.5 0 0 1 20.5 9v9a1.5 1.5 0 0 1-1.5 1.5H5A1.5 1.5 0 0 1 3.5 18Z",
  file: "M6.5 3.5h7l4.5 4.5v12a.5.5 0 0 1-.5.5h-11a.5.5 0 0 1-.5-.5V4a.5.5 0 0 1 .5-.5ZM13.5 3.5V8H18",
  image: "M4.5 5h15v14h-15zM4.5 16l4.5-4.5 3.5 3.5 2-2 5 5M15 9.5h.01",
  video: "M4 5.5h16v13H4zM10 9.5v5l4.5-2.5z",
  upload: "M12 16V4.5m0 0L7.5 9M12 4.5 16.5 9M4.5 16v3.5h15V16",
  download: "M12 4.5V16m0 0 4.5-4.5M12 16l-4.5-4.5M4.5 16v3.5h15V16",
  share: "M10 14a4 4 0 0 0 5.7 0l3-3A4 4 0 0 0 13 5.3l-1 1M14 10a4 4 0 0 0-5.7 0l-3 3a4 4 0 0 0 5.7 5.7l1-1",
  trash: "M4.5 6.5h15M9.5 6.5V4h5v2.5M6.5 6.5l1 13.5h9l1-13.5M10 10.5v5.5M14 10.5v5.5",
  settings: "M4 7h9M17 7h3M4 17h3M11 17h9M15 4.8v4.4M9 14.8v4.4",
  plus: "M12 5v14M5 12h14",
  close: "m6 6 12 12M18 6 6 18",
  key: "M14.5 13.5a5 5 0 1 0-4-4L4 16v4h4v-2.5h2.5V15h2l2-1.5ZM16 8h.01",
  restore: "M4.5 5v5h5M5 10a7.5 7.5 0 1 1-.8 4.5",
  clock: "M12 20.5a8.5 8.5 0 1 0 0-17 8.5 8.5 0 0 0 0 17ZM12 7.5V12l3 2",
  diff: "M12 4.5v9M7.5 9h9M7.5 19h9",
  copy: "M8.5 8.5h11v11h-11zM15.5 8.5v-4h-11v11h4",
  check: "m5 12.5 4.5 4.5L19 7.5",
  alert: "M12 4 2.8 19.5h18.4L12 4Zm0 6v4.5M12 17h.01",
  out: "M10 4.5H5v15h5M14.5 8l4 4-4 4M18.5 12H9.5",
  disk: "M4 14h16v5H4zM4 14l2.5-8.5h11L20 14M16.5 16.5h.01",
  more: "M12 6h.01M12 12h.01M12 18h.01",
  host: "M4 4.5h16v6H4zM4 13.5h16v6H4zM7.5 7.5h.01M7.5 16.5h.01",
  edit: "M4.5 19.5 5.3 15 15.8 4.5l3.7 3.7L9 18.7l-4.5.8ZM13.5 6.8l3.7 3.7",
  up: "M12 18V6m0 0-4.5 4.5M12 6l4.5 4.5",
  menu: "M4.5 7h15M4.5 12h15M4.5 17h15",
  search: "M10.5 17a6.5 6.5 0 1 0 0-13 6.5 6.5 0 0 0 0 13ZM15.5 15.5 20 20",
};

export const Icon = ({ name }) => html`
  <svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>
`;

// The Trilith logo: two upright stones and a lintel.
export const Logo = () => html`
  <svg class="logo" viewBox="0 0 32 32" aria-hidden="true"><path d="M3 6h26v6.5H3zM6 14.5h6V27H6zM20 14.5h6V27h-6z" /></svg>
`;
