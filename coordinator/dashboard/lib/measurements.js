// Measures the cached shares of paths. A measurement lists the store, which takes time and may cost money, so none is polled.

import { getCached } from "./api.js";
import { redraw } from "./events.js";
import * as format from "./format.js";
import { JobEnds, mayChange } from "./jobs.js";
import { lacksCopies, overlap } from "./pins.js";

/** Number of files after which a measurement stops. */
export const MAX_FILES = 200_000;
/** Most measurements at a time. A browser opens six connections to a server, and the polls need the others. */
const MAX_RUNNING = 2;

/** The measurements of one visit to a view. */
export class Measurements {
  /** @type {Map<string, { report?: CachedReport, error?: string }>} */
  #results = new Map();
  /** @type {string[]} */
  #waiting = [];
  /** @type {Set<string>} */
  #running = new Set();
  #jobEnds = new JobEnds();
  /** The pinned loads that lacked copies at the last poll. @type {Set<string>} */
  #lacking = new Set();
  #closed = new AbortController();

  /**
   * Returns the last result for `path`, and whether a newer one is on its way.
   * @param {string} path
   */
  get(path) {
    return { ...this.#results.get(path), isPending: this.#running.has(path) || this.#waiting.includes(path) };
  }

  /**
   * Queues a measurement behind all others, unless the path has had one.
   * @param {string} path
   */
  measureOnce(path) {
    if (this.#results.has(path) || this.get(path).isPending) return;
    this.#waiting.push(path);
    this.#startNext();
  }

  /**
   * Queues a measurement before all others. One that already runs may have missed a change, so it does not count.
   * @param {string} path
   */
  measure(path) {
    this.#waiting = [path, ...this.#waiting.filter((other) => other !== path)];
    this.#startNext();
  }

  /**
   * Repeats the measurements of the paths on which, since the last call, a job has ended, or a pinned load has lost
   * or regained copies.
   * @param {Job[]} jobs
   * @param {PinnedLoad[]} loads
   */
  follow(jobs, loads) {
    const ended = this.#jobEnds.takeNew(jobs);
    const lacking = new Set(loads.filter(lacksCopies).map((load) => load.path));
    const changed = [...lacking.symmetricDifference(this.#lacking)];
    this.#lacking = lacking;
    for (const path of new Set([...this.#results.keys(), ...this.#running])) {
      if (ended.some((job) => mayChange(job, path)) || changed.some((load) => overlap(load, path))) this.measure(path);
    }
  }

  /**
   * Stops following a path that is not shown any more.
   * @param {string} path
   */
  forget(path) {
    this.#results.delete(path);
  }

  /** Ends all measurements. */
  close() {
    this.#closed.abort();
  }

  async #startNext() {
    const path = this.#waiting.find((waiting) => !this.#running.has(waiting));
    if (path === undefined || this.#running.size >= MAX_RUNNING || this.#closed.signal.aborted) return;
    this.#waiting = this.#waiting.filter((other) => other !== path);
    this.#running.add(path);
    try {
      this.#results.set(path, { report: await getCached(path, MAX_FILES, this.#closed.signal) });
    } catch (error) {
      this.#results.set(path, { error: format.message(error) });
    }
    this.#running.delete(path);
    this.#startNext();
    redraw();
  }
}
