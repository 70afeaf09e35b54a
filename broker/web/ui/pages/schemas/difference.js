// The difference between two texts, line by line.

/** The most cells of the table of common lines. Beyond that, the changed part counts as replaced. */
const CELLS_MAX = 4e6;

/** The changes from the lines `a` to `b`, by their longest common subsequence: a string of " ", "-" and "+". */
function edits(a, b) {
  if ((a.length + 1) * (b.length + 1) > CELLS_MAX) return "-".repeat(a.length) + "+".repeat(b.length);
  const width = b.length + 1;
  const common = new Uint16Array((a.length + 1) * width);
  const at = (i, j) => common[i * width + j];
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i * width + j] = a[i] === b[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1));
    }
  }
  let [i, j, signs] = [0, 0, ""];
  while (i < a.length || j < b.length) {
    const isRemoved = j === b.length || (i < a.length && at(i + 1, j) >= at(i, j + 1));
    const sign = a[i] === b[j] ? " " : isRemoved ? "-" : "+";
    [i, j, signs] = [i + (sign !== "+"), j + (sign !== "-"), signs + sign];
  }
  return signs;
}

/**
 * All lines of both texts: `[{ sign, text, before, after }]`, with the line numbers. A comma at the end of a line
 * does not count, because it only says that another line follows.
 */
export function difference(beforeText, afterText) {
  const [old, now] = [beforeText.split("\n"), afterText.split("\n")];
  const [a, b] = [old, now].map((lines) => lines.map((line) => line.replace(/,$/, "")));
  let [head, tail] = [0, 0];
  const most = Math.min(a.length, b.length);
  while (head < most && a[head] === b[head]) head++;
  while (head + tail < most && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  const middle = edits(a.slice(head, a.length - tail), b.slice(head, b.length - tail));
  let [i, j] = [0, 0];
  return [...(" ".repeat(head) + middle + " ".repeat(tail))].map((sign) => ({
    sign,
    text: sign === "-" ? old[i] : now[j],
    before: sign === "+" ? null : ++i,
    after: sign === "-" ? null : ++j,
  }));
}

/** Replaces the unchanged lines that are further than `around` from any change by `{ folded: count }`. */
export function fold(lines, around) {
  const isNear = (at) => lines.slice(Math.max(0, at - around), at + around + 1).some((line) => line.sign !== " ");
  const shown = [];
  for (const [at, line] of lines.entries()) {
    if (isNear(at)) shown.push(line);
    else if (shown.at(-1)?.folded) shown.at(-1).folded++;
    else shown.push({ folded: 1 });
  }
  return shown;
}
