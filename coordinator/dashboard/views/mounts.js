// The mounts with their cached share, cost and backlog, the measurement of any path, and the pins.

import { canChange, canInspect, signInHint } from "../lib/account.js";
import { get } from "../lib/api.js";
import { backlogTable } from "../lib/backlogs.js";
import { cachedDetails, cachedShare } from "../lib/cached_share.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { openJobForm } from "../lib/job_form.js";
import { Measurements } from "../lib/measurements.js";
import { Table, numberColumn } from "../lib/table.js";
import { button, empty, note, section } from "../lib/widgets.js";

/** Number of mounts that are measured without being asked for. */
const MEASURED_MOUNTS = 20;

/** @type {Table<Mount>} */
const mountTable = new Table("Mounts", (mount) => mount.path, "Mount");
/** @type {Table<string>} */
const pinTable = new Table("Pins", (path) => path, "Path");
let measurements = new Measurements();
/** The path that the user has asked to measure; empty if there is none. */
let askedPath = "";

/** @type {View} */
export const mounts = {
  title: "Mounts",
  async load(cluster) {
    if (!canInspect()) {
      mounts.close?.();
      const all = await get("mounts");
      return () => [list(all, []), signInHint("cached shares, cost and pins")];
    }
    // If the user leaves meanwhile, this object is closed, and measures nothing.
    const ofThisVisit = measurements;
    const [all, usage, pins, jobs] = await Promise.all([get("mounts"), get("usage"), get("pins"), get("jobs")]);
    const backlogs = all.some((mount) => "write_back" in mount.options) ? await get("write-back") : [];
    const hasNodes = cluster.serving_nodes > 0;
    ofThisVisit.followJobs(jobs);
    if (hasNodes) all.slice(0, MEASURED_MOUNTS).forEach((mount) => ofThisVisit.measureOnce(mount.path));
    return () => [
      list(all, cacheColumns(usage, hasNodes)),
      backlogs.length > 0 && section("Write-back", backlogTable(backlogs)),
      section("Measure a path", measureForm(all)),
      section("Pins", pinList(pins)),
    ];
  },
  close() {
    measurements.close();
    [measurements, askedPath] = [new Measurements(), ""];
  },
};

/**
 * @param {Mount[]} all
 * @param {Column<Mount>[]} further
 */
function list(all, further) {
  if (all.length === 0) {
    return empty("No store is mounted. Add one with ", h("code", {}, "millpond mounts add /data s3://BUCKET"), ".");
  }
  /** @type {Column<Mount>[]} */
  const columns = [
    { title: "Mount", cell: (mount) => mount.path, order: (mount) => mount.path },
    { title: "Store", kind: "wide", cell: store, order: (mount) => mount.ufs },
  ];
  return mountTable.draw([...columns, ...further], all);
}

/** @param {Mount} mount */
function store({ ufs, options }) {
  const lines = Object.entries(options).map(([key, value]) => h("li", {}, h("code", {}, `${key}=${value}`)));
  return [
    h("code", {}, ufs),
    lines.length > 0 && h("details", {}, h("summary", {}, format.count(lines.length, "option")), h("ul", {}, lines)),
  ];
}

/**
 * Returns the columns that need the right to inspect.
 * @param {UsageTables} usage
 * @param {boolean} hasNodes
 * @returns {Column<Mount>[]}
 */
function cacheColumns(usage, hasNodes) {
  const used = new Map(usage.mounts.map((row) => [row.name, row]));
  return [
    {
      title: "Cached",
      kind: "wide",
      cell: ({ path }) =>
        hasNodes ? cachedShare(measurements.get(path)) : note("Nothing: no cache node is in service"),
      order: ({ path }) => measurements.get(path).report?.cached_percent ?? -1,
    },
    numberColumn("Read", ({ path }) => used.get(path)?.total.read_bytes, format.bytes),
    numberColumn("Cost", ({ path }) => used.get(path)?.cost, format.price),
    {
      title: "Actions",
      kind: "actions",
      cell: ({ path }) => [button("Measure", () => measure(path), path), jobButtons(path)],
    },
  ];
}

/** @param {string} path */
const jobButtons = (path) =>
  canChange() &&
  /** @type {const} */ (["load", "free", "pin"]).map((kind) =>
    button(format.capitalized(kind), () => openJobForm(kind, path), path),
  );

/** @param {string} path */
function measure(path) {
  measurements.measure(path);
  redraw();
}

/** @param {Mount[]} all */
function measureForm(all) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    if (!all.some((mount) => mount.path === askedPath)) measurements.forget(askedPath);
    askedPath = String(new FormData(/** @type {HTMLFormElement} */ (event.target)).get("path")).trimStart();
    measure(askedPath);
  };
  const input = h("input", {
    name: "path",
    "aria-label": "Path to measure",
    placeholder: "/data/train",
    required: true,
    spellcheck: "false",
    autocapitalize: "off",
  });
  return h(
    "div",
    { class: "card" },
    h("form", { class: "toolbar", onsubmit }, input, h("button", {}, "Measure")),
    askedPath === "" ? note("Shows how much of a file or directory is cached, by tier and node.") : askedResult(),
  );
}

function askedResult() {
  const measurement = measurements.get(askedPath);
  const details = measurement.report && [
    cachedDetails(measurement.report),
    h("div", { class: "actions" }, jobButtons(askedPath)),
  ];
  return h(
    "div",
    { class: "stack" },
    h("h3", {}, askedPath),
    h("div", { "aria-live": "polite" }, cachedShare(measurement)),
    details,
  );
}

/** @param {string[]} pins */
function pinList(pins) {
  if (pins.length === 0) return empty("No path is pinned.");
  return pinTable.draw(
    [
      { title: "Path", cell: (path) => path, order: (path) => path },
      canChange() && {
        title: "Actions",
        kind: "actions",
        cell: (path) => button("Unpin", () => openJobForm("unpin", path), path),
      },
    ],
    pins,
  );
}
