// The ticks of the axes of a chart.
import { DAY, HOUR, MINUTE, SECOND, byteRate, count, duration, few, latency, minute, rate } from "./format.js";

const times = (unit, factors) => factors.map((factor) => factor * unit);
const DECIMAL = Array.from({ length: 20 }, (_, power) => times(10 ** power, [1, 2, 5])).flat();
const DURATIONS = [
  ...times(SECOND, [1, 2, 5, 10, 15, 30]),
  ...times(MINUTE, [1, 2, 5, 10, 15, 30]),
  ...times(HOUR, [1, 2, 3, 6, 12]),
  ...times(DAY, DECIMAL),
];
const VALUE_STEPS_MAX = 4;
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/** How values are written, how ticks are if that differs, and the possible distances between ticks. */
export const UNITS = {
  rate: { format: rate, steps: [0.5, ...DECIMAL] },
  byteRate: { format: byteRate, steps: DECIMAL, tick: (bytes) => byteRate(bytes).replace(".0 ", " ") },
  count: { format: count, tick: few, steps: DECIMAL },
  duration: { format: duration, steps: DURATIONS, tick: (ms) => duration(ms).replace(".0 ", " ") },
  latency: { format: latency, steps: times(100, DECIMAL), tick: (us) => latency(us).replace(/\.0+ /, " ") },
};

/** `[{ value, label }]` from 0 to a round value that is at least `greatest`. */
export function valueTicks(greatest, { format, tick = format, steps }) {
  const step = steps.find((it) => it * VALUE_STEPS_MAX >= greatest) ?? greatest;
  const length = Math.max(2, Math.ceil(greatest / step)) + 1;
  return Array.from({ length }, (_, at) => ({ value: at * step, label: at ? tick(at * step) : "0" }));
}

/** At most about `most` round local times within `{ from, to }`, as `[{ value, label }]`. */
export function timeTicks({ from, to }, most) {
  const step = DURATIONS.find((it) => it * most >= to - from);
  const offset = (ms) => new Date(ms).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let local = Math.ceil((from - offset(from)) / step) * step; local + offset(from) <= to; local += step) {
    const value = local + offset(local + offset(from));
    const label = local % DAY === 0 ? day.format(value) : step < MINUTE ? clock.format(value) : minute(value);
    ticks.push({ value, label });
  }
  return ticks;
}

/** The place of a time within `{ from, to }`, from 0 to 1. */
export const shareOf = ({ from, to }, ms) => Math.max(0, Math.min(1, (ms - from) / (to - from)));
export const percentOf = (share) => `${(100 * share).toFixed(2)}%`;
