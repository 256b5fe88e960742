// Measures the cached shares of paths. A measurement lists the store, which takes time and may cost money, so none is polled.

import { getCached } from "./api.js";
import { redraw } from "./events.js";
import * as format from "./format.js";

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
  /** The ends of the jobs at the last poll; `null` before the first. @type {Set<string> | null} */
  #jobEnds = null;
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
   * Repeats the measurements of the paths on which a job has ended since the last call.
   * @param {Job[]} jobs
   */
  followJobs(jobs) {
    /** @param {Job} job A job that is retried ends more than once. */
    const endOf = (job) => `${job.id} ${job.ended_ms}`;
    const [known, ended] = [this.#jobEnds, jobs.filter((job) => job.ended_ms !== null)];
    this.#jobEnds = new Set(ended.map(endOf));
    const orders = ended.filter((job) => known && !known.has(endOf(job))).map((job) => job.spec);
    for (const path of new Set([...this.#results.keys(), ...this.#running])) {
      if (orders.some(({ list, paths }) => list || paths.some((other) => covers(path, other) || covers(other, path)))) {
        this.measure(path);
      }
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

/**
 * Reports whether `path` is `directory` or lies below it.
 * @param {string} directory
 * @param {string} path
 */
const covers = (directory, path) => `${path}/`.startsWith(directory.replace(/\/?$/, "/"));
