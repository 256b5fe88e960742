// Shows and follows jobs, for all views.

import { getJob } from "./api.js";
import * as format from "./format.js";
import { notify } from "./notice.js";
import { overlap } from "./pins.js";
import { badge, bar } from "./widgets.js";

const TONES = /** @type {const} */ ({
  queued: "warn",
  running: "accent",
  done: "good",
  failed: "bad",
  cancelled: "plain",
});
/** Pauses between the looks at a new job, in milliseconds. A wrong path fails within them. */
const FIRST_PAUSES = [250, 500, 1000, 2000, 4000, 8000, 16_000];

/** @param {Job} job */
export const isActive = (job) => job.ended_ms === null;

/** @param {Job} job */
export const jobBadge = ({ state }) => badge(state, TONES[state]);

/** @param {Job} job */
export const jobBar = (job) => bar(`Progress of job ${job.id}`, doneShare(job), TONES[job.state]);

/**
 * Returns the finished share of a job; `undefined` while its total is unknown.
 * @param {Job} job
 */
export function doneShare({ state, progress }) {
  if (state === "done") return 1;
  if (state === "running" && progress.phase === "listing") return undefined;
  return progress.total_bytes > 0
    ? progress.done_bytes / progress.total_bytes
    : progress.done_files / (progress.total_files || 1);
}

/**
 * Reports whether `job` names `path`, or a path above or below it.
 * @param {Job} job
 * @param {string} path
 */
export const namesPath = (job, path) => job.spec.paths.some((other) => overlap(path, other));

/**
 * Reports whether `job` may change what is cached of `path`. The paths in a list are not known.
 * @param {Job} job
 * @param {string} path
 */
export const mayChange = (job, path) => Boolean(job.spec.list) || namesPath(job, path);

/**
 * Returns the first failure of a job in one sentence.
 * @param {Job} job
 */
export function firstFailure({ progress: { failures, failed_paths } }) {
  const { path, reason } = failures[0] ?? { path: "", reason: "no reason is known" };
  const more = failed_paths > 1 ? ` ${format.count(failed_paths - 1, "more path")} failed.` : "";
  return format.sentence(reason.includes(path) ? reason : `${path}: ${reason}`) + more;
}

/**
 * Tells the user if a job that was just started fails early, or is an unpin without any effect.
 * @param {number} id
 * @param {boolean} mayBeIdle True for an unpin that has ended no pin of the coordinators.
 */
export async function reportEarlyEnd(id, mayBeIdle) {
  for (const pause of FIRST_PAUSES) {
    await new Promise((resume) => setTimeout(resume, pause));
    // The page's own poll reports a coordinator that does not answer.
    const job = await getJob(id).catch(() => null);
    if (job === null) return;
    if (isActive(job)) continue;
    if (job.state === "failed") notify(`Job ${id} has failed. ${firstFailure(job)}`, "bad");
    // The pins of lists and links are only in the blocks.
    if (job.state === "done" && mayBeIdle) {
      const bytes = job.progress.changed_bytes;
      if (bytes > 0) notify(`Job ${id} has unpinned ${format.bytes(bytes)}.`);
      else notify(`Nothing was changed: there was no pin of ${job.spec.paths.join(", ")}.`, "warn");
    }
    return;
  }
}

/** Notices the jobs that end during one visit to a view. */
export class JobEnds {
  /** The ends at the last poll; `null` before the first. @type {Set<string> | null} */
  #known = null;

  /**
   * Returns those of `jobs` that have ended since the last call.
   * @param {Job[]} jobs
   */
  takeNew(jobs) {
    /** @param {Job} job A job that is retried ends more than once. */
    const endOf = (job) => `${job.id} ${job.ended_ms}`;
    const known = this.#known;
    const ended = jobs.filter((job) => !isActive(job));
    this.#known = new Set(ended.map(endOf));
    return ended.filter((job) => known && !known.has(endOf(job)));
  }
}
