// Shows the bytes of records, which are untrusted and may be no text.

/** Control characters, and those that change the direction of the text around them. */
const HIDDEN = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
const BYTES_PER_LINE = 16;

/** A text in which nothing is invisible or reorders its neighbors. */
export const visible = (text) => text.replace(HIDDEN, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** `0a 1b …` for what the broker reports as `{ bytes, hex }`. */
export const spacedHex = ({ bytes, hex }) => `${hex.match(/../g).join(" ")}${hex.length < 2 * bytes ? " …" : ""}`;

/** Lines with a position, the bytes, and those of them that are printable. */
export function hexDump(hex) {
  const printable = (pair) => (pair >= "20" && pair < "7f" ? String.fromCharCode(Number.parseInt(pair, 16)) : ".");
  const line = (digits, index) => {
    const [pairs, position] = [digits.match(/../g), (index * BYTES_PER_LINE).toString(16).padStart(4, "0")];
    return `${position}  ${pairs.join(" ").padEnd(3 * BYTES_PER_LINE)} ${pairs.map(printable).join("")}`;
  };
  return hex.match(new RegExp(`.{1,${2 * BYTES_PER_LINE}}`, "g")).map(line).join("\n");
}
