// Draws the map.
import { h } from "../../lib/dom.js";
import { capital } from "../../lib/format.js";
import { icon } from "../../lib/icons.js";
import { hrefOf } from "../../lib/names.js";
import { BOX, TOP, arrange } from "./arrange.js";
import { graph } from "./graph.js";

const WIDTH = 1100;
/** The least distance of two columns. A map that does not fit is drawn smaller, down to `SCALE_MIN`, and scrolls. */
const COLUMN = 220;
const SCALE_MIN = 0.85;
/** The characters of a name that fit in a box. */
const LETTERS = 18;
const ICONS = { client: "clients", topic: "topics", pipeline: "pipelines", worker: "nodes", group: "groups" };

let highlighted = null;

/** All that is upstream and downstream of a box, not beside it. */
function connected(start, lines) {
  const seen = new Set([start.id]);
  for (const [from, to] of [
    ["a", "b"],
    ["b", "a"],
  ]) {
    const left = [start];
    while (left.length) {
      const at = left.pop();
      for (const line of lines)
        if (line[from] === at && !seen.has(line[to].id)) {
          seen.add(line[to].id);
          left.push(line[to]);
        }
    }
  }
  return seen;
}

export function draw(f) {
  const all = graph(f);
  const { boxes, lines, heads } = all;
  const height = arrange(all);
  const width = Math.max(WIDTH, COLUMN * (heads.length - 1) + BOX.width + 2);
  const x = (column) => column * ((width - BOX.width - 2) / (heads.length - 1)) + 1;
  const paint = (svg) => {
    const on = highlighted && boxes.has(highlighted) ? connected(boxes.get(highlighted), lines) : null;
    const is = (id) => on?.has(id);
    for (const box of svg.querySelectorAll("[data-id]")) box.classList.toggle("off", !!on && !is(box.dataset.id));
    for (const line of svg.querySelectorAll("[data-a]")) {
      const both = is(line.dataset.a) && is(line.dataset.b);
      line.classList.toggle("on", !!on && both);
      line.classList.toggle("off", !!on && !both);
    }
  };
  const light = (id) => (event) => {
    highlighted = id;
    paint(event.currentTarget.closest("svg"));
  };
  const path = ({ a, b, flow }) => {
    const [from, to] = [x(a.column) + BOX.width, x(b.column)];
    const bend = to > from ? (to - from) / 2 : BOX.width / 2;
    const through = b.isPassage ? `h${BOX.width}` : "";
    return h("path", {
      class: flow > 0 ? "stream" : "stream still",
      "data-a": a.id,
      "data-b": b.id,
      d: `M${from},${a.middle} C${from + bend},${a.middle} ${to - bend},${b.middle} ${to},${b.middle}${through}`,
      "stroke-width": flow > 0 ? (1.5 + 2.4 * Math.log10(1 + flow)).toFixed(1) : 1.5,
    });
  };
  const box = (it) => {
    const at = x(it.column);
    const name = it.name.length > LETTERS ? `${it.name.slice(0, LETTERS - 1)}…` : it.name;
    const [on, off] = [light(it.id), light(null)];
    const lights = { onpointerenter: on, onpointerleave: off, onfocus: on, onblur: off };
    return h(
      "a",
      { svg: true, class: it.tone, href: hrefOf(it.kind, it.name), "data-id": it.id, "data-row": "", ...lights },
      h("title", { svg: true }, `${capital(it.kind)} ${it.name}, ${it.sub}`),
      h("rect", { x: at, y: it.y, width: BOX.width, height: BOX.height, rx: 8 }),
      h("g", { transform: `translate(${at + 10} ${it.y + 15})` }, icon(ICONS[it.kind])),
      h("text", { class: "title", x: at + 34, y: it.y + 19 }, name),
      h("text", { class: "sub", x: at + 34, y: it.y + 35 }, it.sub),
    );
  };
  const svg = h(
    "svg",
    {
      class: "flow",
      style: { "min-width": `${width * SCALE_MIN}px` },
      viewBox: `0 0 ${width} ${TOP + height}`,
      role: "group",
    },
    heads.map((head, at) => h("text", { class: "head", x: x(at), y: 16 }, head)),
    lines.map(path),
    [...boxes.values()].filter((it) => !it.isPassage).map(box),
  );
  paint(svg);
  return svg;
}
