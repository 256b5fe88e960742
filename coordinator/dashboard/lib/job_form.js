// The dialog that starts a job.

import { canChange } from "./account.js";
import { get, post } from "./api.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { reportEarlyEnd } from "./jobs.js";
import { covers } from "./pins.js";
import { button, field, note } from "./widgets.js";

const MIB = 1 << 20;
/** @type {Record<JobKind, string>} */
const EFFECTS = {
  load: "Reads the files from the store into the cache.",
  free: "Removes the files from the cache. The store keeps them.",
  pin: "Protects the cached blocks of the files from eviction.",
  unpin: "Lets the cache evict the files again.",
};

/**
 * Opens the dialog with an action and a path filled in.
 * @param {JobKind} kind
 */
export function openJobForm(kind, path = "") {
  const kinds = Object.keys(EFFECTS).map((value) =>
    h("option", { value, selected: value === kind }, format.capitalized(value)),
  );
  const choice = /** @type {HTMLSelectElement} */ (h("select", { name: "kind" }, kinds));
  const paths = h("textarea", {
    name: "paths",
    rows: 3,
    required: true,
    autofocus: true,
    spellcheck: "false",
    autocapitalize: "off",
  });
  // As content of the element, unusual characters would be escaped.
  /** @type {HTMLTextAreaElement} */ (paths).value = path;
  const effect = note();
  const metadataOnly = checkbox("metadata_only", "Load only listings and attributes");
  const forData = fieldset(
    field("Replicas", h("input", { name: "replicas", type: "number", min: 1, max: 8, value: 1, required: true })),
    field(
      "Rate limit in MiB/s",
      h("input", { name: "max_rate", type: "number", min: 0.001, step: "any", placeholder: "none" }),
    ),
    checkbox("pin", "Pin the files, too"),
  );
  const forLoad = fieldset(forData, metadataOnly);
  const forFree = fieldset(checkbox("force", "Unpin and free pinned paths, too"));

  // Disabled fields are not submitted, so an order has only the options of its kind.
  const showOptions = () => {
    effect.textContent = EFFECTS[/** @type {JobKind} */ (choice.value)];
    forLoad.hidden = forLoad.disabled = choice.value !== "load";
    forFree.hidden = forFree.disabled = choice.value !== "free";
    forData.disabled = metadataOnly.querySelector(":checked") !== null;
  };
  choice.onchange = forLoad.onchange = showOptions;
  showOptions();

  openDialog({
    title: "New job",
    content: [field("Action", choice), effect, field("Paths, one per line", paths), forLoad, forFree],
    submit: "Start job",
    action: (form) => start(readOrder(form)),
  });
}

/**
 * @param {JobSpec} order
 * @returns {Promise<Outcome>}
 */
async function start(order) {
  const pins = order.kind === "unpin" ? await get("pins") : null;
  /** @type {Job} */
  const { id, spec } = await post("jobs", order);
  const mayBeIdle = pins !== null && !pins.some((pin) => spec.paths.some((path) => covers(path, pin)));
  reportEarlyEnd(id, mayBeIdle);
  return mayBeIdle
    ? { text: `No pin names these paths. Job ${id} looks for pinned blocks.`, tone: "warn" }
    : { text: `Job ${id} was started.` };
}

/**
 * @param {FormData} form
 * @returns {JobSpec}
 */
function readOrder(form) {
  // Spaces at the end of a line stay, because a name may end in one.
  const lines = String(form.get("paths"))
    .split(/\r?\n/)
    .map((line) => line.trimStart());
  return {
    kind: /** @type {JobKind} */ (form.get("kind")),
    paths: lines.filter((line) => line !== ""),
    replicas: Number(form.get("replicas") ?? 1),
    max_rate: form.get("max_rate") ? Math.round(Number(form.get("max_rate")) * MIB) : null,
    pin: form.has("pin"),
    metadata_only: form.has("metadata_only"),
    force: form.has("force"),
  };
}

/** @param {Content[]} content */
const fieldset = (...content) => /** @type {HTMLFieldSetElement} */ (h("fieldset", {}, content));

/**
 * @param {string} name
 * @param {string} label
 */
const checkbox = (name, label) => h("label", { class: "check" }, h("input", { type: "checkbox", name }), label);

/**
 * Returns the buttons that load, free and pin `path`, for a user who may.
 * @param {string} path
 */
export const jobButtons = (path) =>
  canChange() &&
  /** @type {const} */ (["load", "free", "pin"]).map((kind) =>
    button(format.capitalized(kind), () => openJobForm(kind, path), path),
  );
