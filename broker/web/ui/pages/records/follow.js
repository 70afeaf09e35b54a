// Follows a topic: asks again and again for the last records after a cursor, and notes what it has skipped.
import { api } from "../../lib/api.js";

/** The most records of one request. More than these within one refresh are skipped. */
const STEP_RECORDS = 200;
/** Records before the moment at which following begins. */
const EARLIER_RECORDS = 20;
export const ROWS_MAX = 500;

export class Follower {
  /** The newest first: records, and `{ gaps, cursor }` where some were skipped. */
  #rows = [];
  #cursor = null;
  /** The number of places with gaps, also of those that are no longer among the rows. */
  #skips = 0;
  #received = 0;
  #running = null;

  constructor(path, parameters) {
    this.read = (more) => api(path, { ...parameters, ...more });
  }

  /** Returns a page with all rows so far. Two requests with one cursor would repeat records, so calls share one. */
  poll() {
    return (this.#running ??= this.#step().finally(() => (this.#running = null)));
  }

  async #step() {
    const cursor = this.#cursor;
    const page = await this.read(cursor ? { follow: cursor, limit: STEP_RECORDS } : { limit: EARLIER_RECORDS });
    const skipped = page.gaps.length ? [{ gaps: page.gaps, cursor, number: ++this.#skips }] : [];
    if (cursor) this.#received += page.records.length;
    this.#rows = [...page.records, ...skipped, ...this.#rows].slice(0, ROWS_MAX);
    this.#cursor = page.newer;
    const [skips, received] = [this.#skips, this.#received];
    return { ...page, records: this.#rows, gaps: [], is_out_of_time: false, skips, received };
  }
}
