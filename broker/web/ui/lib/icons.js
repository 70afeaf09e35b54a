// Icons: strokes on a grid of 16 by 16.
import { h } from "./dom.js";

const CIRCLE = "M8 1.75a6.25 6.25 0 100 12.5 6.25 6.25 0 000-12.5z";
const PATHS = {
  overview: "M2.5 2.5h4.5v6H2.5zM9 2.5h4.5v3H9zM9 7.5h4.5v6H9zM2.5 10.5h4.5v3H2.5z",
  alerts: "M4 6.5a4 4 0 018 0c0 3.5 1.5 4.75 1.5 4.75h-11S4 10 4 6.5zM6.6 13.6a1.7 1.7 0 002.8 0",
  history: `${CIRCLE}M8 4.75V8l2.25 1.5`,
  flow: "M1.75 6h3.5v4h-3.5zM10.75 2h3.5v4h-3.5zM10.75 10h3.5v4h-3.5zM5.25 8c3.5 0 2-4 5.5-4M5.25 8c3.5 0 2 4 5.5 4",
  find: "M7 2.25a4.75 4.75 0 100 9.5 4.75 4.75 0 000-9.5zM10.5 10.5l3.25 3.25",
  topics: "M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3",
  groups:
    "M6 2.75a2.25 2.25 0 100 4.5 2.25 2.25 0 000-4.5zM1.75 13.25a4.25 3.75 0 018.5 0" +
    "M10.5 3a2.2 2.2 0 010 4M12 10c1.4.6 2.25 1.7 2.25 3.25",
  transactions: "M2.5 5h11M11 2.5L13.5 5 11 7.5M13.5 11h-11M5 8.5L2.5 11 5 13.5",
  schemas: "M5.5 2.5C2 2.5 5.5 8 2 8c3.5 0 0 5.5 3.5 5.5M10.5 2.5C14 2.5 10.5 8 14 8c-3.5 0 0 5.5-3.5 5.5",
  pipelines: "M2 2h5v4H2zM9 10h5v4H9zM4.5 6v4a2 2 0 002 2H9",
  sql: "M1.75 2.75h12.5v10.5H1.75zM4.5 6l2 2-2 2M8.5 10.25h3",
  nodes: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75h.01M4.5 11.25h.01",
  clients: "M3 3.25h10v7H3zM1.5 12.75h13",
  users: "M8 2.25a2.75 2.75 0 100 5.5 2.75 2.75 0 000-5.5zM3 13.75a5 3.75 0 0110 0",
  acls: "M8 1.75l5.25 2v4c0 3.25-2.25 5.4-5.25 6.5-3-1.1-5.25-3.25-5.25-6.5v-4zM6 8l1.5 1.5L10.25 6.5",
  quotas: "M3.2 13a6.25 6.25 0 119.6 0M8 9l2.5-3",
  critical: "M5.4 1.75h5.2l3.65 3.65v5.2l-3.65 3.65H5.4L1.75 10.6V5.4zM8 5v3.5M8 11h.01",
  warning: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5h.01",
  info: `${CIRCLE}M8 7.5V11M8 5h.01`,
  ok: `${CIRCLE}M5.5 8.2l1.75 1.75L10.5 6.4`,
  pending: CIRCLE,
  check: "M3 8.5l3.25 3.25L13 4.5",
  close: "M4 4l8 8M12 4l-8 8",
  copy: "M5.75 5.75h8v8h-8zM10.25 3.75v-1.5h-8v8h1.5",
  plus: "M8 3v10M3 8h10",
  pause: "M5.5 3.5v9M10.5 3.5v9",
  play: "M4.5 3l8 5-8 5z",
  menu: "M2.5 4h11M2.5 8h11M2.5 12h11",
  up: "M8 12.5v-9M4.5 7L8 3.5 11.5 7",
  down: "M8 3.5v9M4.5 9L8 12.5 11.5 9",
  left: "M10 3.5L5.5 8l4.5 4.5",
  right: "M6 3.5L10.5 8 6 12.5",
  theme: `${CIRCLE}M8 1.75v12.5M8 6.5l3.5-3.5M8 10.5l5.5-5.5`,
  keys: "M1.75 3.75h12.5v8.5H1.75zM4.5 6.5h.01M8 6.5h.01M11.5 6.5h.01M5.5 9.75h5",
  leave: "M6 2.5H2.75v11H6M10.5 5l3 3-3 3M13.5 8H6.5",
  empty: "M2 9l2-5.75h8L14 9v4H2zM2 9h3.5l1 1.5h3l1-1.5H14",
};

/** An icon, as decoration: the text next to it has the meaning. */
export const icon = (name) =>
  h(
    "svg",
    { class: "icon", viewBox: "0 0 16 16", width: 16, height: 16, "aria-hidden": "true" },
    h("path", { d: PATHS[name] }),
  );
