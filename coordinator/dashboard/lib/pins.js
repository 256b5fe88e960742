// Relates paths to pins, and shows the states of pinned loads.

import { h } from "./dom.js";
import * as format from "./format.js";
import { note, withCommands } from "./widgets.js";

/**
 * Reports whether `path` is `directory` or lies below it.
 * @param {string} directory
 * @param {string} path
 */
export const covers = (directory, path) => `${path}/`.startsWith(directory.replace(/\/?$/, "/"));

/**
 * Reports whether one of two paths covers the other.
 * @param {string} first
 * @param {string} second
 */
export const overlap = (first, second) => covers(first, second) || covers(second, first);

/**
 * Returns the paths of the mounts that pin all their files.
 * @param {Mount[]} mounts
 */
export const pinnedByOption = (mounts) =>
  mounts.filter(({ options }) => options["cache_profile"] === "pin").map(({ path }) => path);

/**
 * Says how much of a measured path is pinned; `null` if nothing is.
 * @param {CachedReport} report
 * @param {string[]} pins
 */
export function pinnedPart({ path, bytes, pinned_bytes, complete }, pins) {
  const hasAllBlocks = complete && bytes > 0 && pinned_bytes === bytes;
  if (hasAllBlocks || pins.some((pin) => covers(pin, path))) return "pinned";
  return pinned_bytes > 0 || pins.some((pin) => covers(path, pin)) ? "partly pinned" : null;
}

/** @param {PinnedLoad} load */
export const lacksCopies = (load) => load.remedy !== null;

/**
 * Returns the state and the replicas of a pinned load, and the time of its restore.
 * @param {PinnedLoad} load
 * @returns {Content}
 */
export function loadState(load) {
  const { summary, replicas, remedy, restore_in_seconds: seconds } = load;
  const restore = seconds ? `The restore begins in ${format.duration(seconds)}.` : "The restore is due.";
  return [
    h("p", { class: lacksCopies(load) && "bad" }, format.sentence(format.capitalized(summary))),
    note(`${format.count(replicas, "replica")}. `, seconds !== null && restore),
    remedy !== null && note(withCommands(format.sentence(format.capitalized(remedy)))),
  ];
}
