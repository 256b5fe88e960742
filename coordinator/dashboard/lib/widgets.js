// Small elements that several views use.

import { h } from "./dom.js";
import { redraw } from "./events.js";
import * as format from "./format.js";

/** @typedef {"plain" | "accent" | "good" | "warn" | "bad"} Tone */

/**
 * @param {string} text
 * @param {Tone} tone
 */
export const badge = (text, tone = "plain") => h("span", { class: `badge ${tone}` }, text);

/**
 * @param {string} text
 * @param {() => void} onclick
 * @param {string} [subject] Tells a screen reader which of many equal buttons this is.
 */
export const button = (text, onclick, subject) =>
  h("button", { type: "button", onclick, "aria-label": subject && `${text} ${subject}` }, text);

/** @param {Content[]} content */
export const empty = (...content) => h("p", { class: "empty" }, content);

/** @param {Content[]} content */
export const note = (...content) => h("p", { class: "note" }, content);

/** @param {string} text Has commands between backticks. */
export const withCommands = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

/**
 * @param {string} title
 * @param {Content[]} content
 */
export const section = (title, ...content) => h("section", { "aria-label": title }, h("h2", {}, title), content);

/**
 * @param {string} label
 * @param {Element} control
 */
export const field = (label, control) => h("label", { class: "field" }, h("span", {}, label), control);

/**
 * Returns a search field that redraws the page as the user types.
 * @param {string} label
 * @param {{ text: string }} filter Receives the text.
 */
export function filterField(label, filter) {
  /** @param {Event} event */
  const oninput = (event) => {
    filter.text = /** @type {HTMLInputElement} */ (event.target).value;
    redraw();
  };
  return h("input", { type: "search", "aria-label": label, placeholder: label, value: filter.text, oninput });
}

/**
 * Reports whether each word of the filter is in one of the texts.
 * @param {{ text: string }} filter
 * @param {string[]} texts
 */
export function matches(filter, ...texts) {
  const all = texts.join(" ").toLowerCase();
  return filter.text
    .toLowerCase()
    .split(/\s+/)
    .every((word) => all.includes(word));
}

/**
 * @param {string} label
 * @param {number | undefined} share From 0 to 1; `undefined` while it is unknown.
 * @param {Tone} tone
 */
export const bar = (label, share, tone = "accent") =>
  h("progress", { "aria-label": label, class: tone, max: 1, value: share });

/**
 * Returns a bar with the used and the available bytes below it.
 * @param {string} label
 * @param {number} used
 * @param {number} capacity
 */
export const fill = (label, used, capacity) =>
  capacity === 0
    ? format.NONE
    : [bar(label, used / capacity), note(`${format.bytes(used)} of ${format.bytes(capacity)}`)];

/** @param {[string, Content][]} pairs Names with their values. */
export const facts = (pairs) =>
  h(
    "dl",
    { class: "facts" },
    pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );

/** @param {Failure[]} failures */
export const failureList = (failures) =>
  h(
    "ul",
    { class: "failures" },
    failures.map(({ path, reason }) => h("li", {}, path && h("code", {}, path), note(reason))),
  );

/** Returns the placeholder of a cluster without nodes. */
export const noNodes = () =>
  empty("No cache node is in service. Start one with ", h("code", {}, "cache-node --join HOST:7000"), ".");

/** Returns the placeholder of a cluster without mounts. */
export const noMounts = () =>
  empty("No store is mounted. Add one with ", h("code", {}, "millpond mounts add /data s3://BUCKET"), ".");
