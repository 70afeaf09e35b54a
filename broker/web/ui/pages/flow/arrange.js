// Orders the boxes of each column of the map.

export const TOP = 32;
export const BOX = { width: 176, height: 46, row: 58 };
/** The height that a line takes in a column that it passes through. */
const PASSAGE = 26;
/** With more lines, the layout is not optimized for the fewest crossings. */
const LINES_MAX = 100;

let known = { key: "", order: new Map() };

/** Gives every box a `y` so that few lines cross, broad ones least of all. Returns the height of the map. */
export function arrange({ boxes, lines, heads }) {
  const columns = heads.map((_, at) => [...boxes.values()].filter((it) => it.column === at));
  const tall = (it) => (it.isPassage ? PASSAGE : BOX.row);
  const total = (column) => column.reduce((sum, it) => sum + tall(it), 0);
  const height = Math.max(...columns.map(total));
  const spread = (column) => {
    let y = TOP + (height - total(column)) / 2;
    for (const it of column) {
      it.y = y;
      it.middle = y + (it.isPassage ? PASSAGE / 2 : BOX.height / 2);
      y += tall(it);
    }
  };
  const between = columns.map((_, at) => lines.filter((line) => line.a.column === at));
  const weight = (line) => 1 + Math.log10(1 + line.flow);
  const crossings = (at) => {
    let sum = 0;
    for (const side of [between[at - 1] ?? [], between[at] ?? []])
      for (let i = 0; i < side.length; i++)
        for (let j = i + 1; j < side.length; j++)
          if ((side[i].a.middle - side[j].a.middle) * (side[i].b.middle - side[j].b.middle) < 0)
            sum += weight(side[i]) * weight(side[j]);
    return sum;
  };
  // The layout stays the same while the boxes do, so that a refresh moves nothing.
  const key = [...boxes.values()].map((it) => it.id + it.column).sort().join();
  if (known.key === key) {
    for (const column of columns) column.sort((a, b) => known.order.get(a.id) - known.order.get(b.id));
    columns.forEach(spread);
    return height;
  }
  columns.forEach(spread);
  // Each box goes to the mean height of its neighbors, a few times …
  for (let round = 0; round < 12; round++)
    for (const column of round % 2 ? [...columns].reverse() : columns) {
      const mean = (all) => all.reduce((sum, other) => sum + other.middle, 0) / all.length;
      const wish = (it) => (it.near.length ? mean(it.near) : it.middle);
      const wishes = new Map(column.map((it) => [it, wish(it)]));
      column.sort((a, b) => wishes.get(a) - wishes.get(b) || a.id.localeCompare(b.id));
      spread(column);
    }
  // … and then to the place with the fewest crossings.
  for (let round = 0; round < (lines.length < LINES_MAX ? 6 : 0); round++)
    columns.forEach((column, at) => {
      for (const it of [...column]) {
        let best = [Infinity, column];
        for (let to = 0; to < column.length; to++) {
          const tried = column.filter((other) => other !== it);
          tried.splice(to, 0, it);
          spread(tried);
          const cost = crossings(at);
          if (cost < best[0]) best = [cost, tried];
        }
        column.splice(0, column.length, ...best[1]);
        spread(column);
      }
    });
  known = { key, order: new Map(columns.flatMap((column) => column.map((it, at) => [it.id, at]))) };
  return height;
}
