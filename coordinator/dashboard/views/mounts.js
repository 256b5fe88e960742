// The mounts with their health, cached share, cost and backlog, the measurement of any path, and the pins.

import { canChange, canInspect, signInHint } from "../lib/account.js";
import { get } from "../lib/api.js";
import { backlogTable } from "../lib/backlogs.js";
import { cachedDetails, cachedShare } from "../lib/cached_share.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { jobButtons, openJobForm } from "../lib/job_form.js";
import { Measurements } from "../lib/measurements.js";
import { lacksCopies, loadState, overlap, pinnedByOption } from "../lib/pins.js";
import { storeState } from "../lib/stores.js";
import { Table, numberColumn } from "../lib/table.js";
import { button, empty, noMounts, note, section } from "../lib/widgets.js";

/** Number of mounts, and of pins, that are measured without being asked for. */
const MEASURED_PATHS = 20;

/** @type {Table<Mount>} */
const mountTable = new Table("Mounts", (mount) => mount.path, "Mount");
/** @type {Table<string>} */
const pinTable = new Table("Pins", (path) => path, "Path");
let measurements = new Measurements();
/** The path that the user has asked to measure; empty if there is none. */
let askedPath = "";
/** The pinned loads at the last poll. @type {PinnedLoad[]} */
let loads = [];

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
    const [all, usage, pins, jobs, pinnedLoads] = await Promise.all([
      get("mounts"),
      get("usage"),
      get("pins"),
      get("jobs"),
      get("pinned-loads"),
    ]);
    // The list is worth showing without the health of stores.
    const stores = await get("stores").catch(() => []);
    const backlogs = all.some((mount) => "write_back" in mount.options) ? await get("write-back") : [];
    const hasNodes = cluster.serving_nodes > 0;
    loads = pinnedLoads;
    ofThisVisit.follow(jobs, loads);
    const measured = [...all.slice(0, MEASURED_PATHS).map((mount) => mount.path), ...pins.slice(0, MEASURED_PATHS)];
    if (hasNodes) measured.forEach((path) => ofThisVisit.measureOnce(path));
    return () => [
      list(all, cacheColumns(usage, stores, hasNodes)),
      backlogs.length > 0 && section("Write-back", backlogTable(backlogs)),
      section("Measure a path", measureForm(all)),
      section("Pins", pinList(pins, all, hasNodes)),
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
  if (all.length === 0) return noMounts();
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
 * @param {StoreHealth[]} stores
 * @param {boolean} hasNodes
 * @returns {Column<Mount>[]}
 */
function cacheColumns(usage, stores, hasNodes) {
  const health = new Map(stores.map((store) => [store.mount, store]));
  const used = new Map(usage.mounts.map((row) => [row.name, row]));
  /** @type {Column<Mount>} */
  const cached = cachedColumn(({ path }) => path, hasNodes);
  return [
    { title: "Health", cell: ({ path }) => storeState(health.get(path)) },
    { ...cached, cell: (mount) => [cached.cell(mount), lackWarning(mount.path)] },
    numberColumn("Read", ({ path }) => used.get(path)?.total.read_bytes, format.bytes),
    numberColumn("Cost", ({ path }) => used.get(path)?.cost, format.price),
    {
      title: "Actions",
      kind: "actions",
      cell: ({ path }) => [button("Measure", () => measure(path), path), jobButtons(path)],
    },
  ];
}

/**
 * Returns the column with the cached share of each row's path.
 * @template Row
 * @param {(row: Row) => string} pathOf
 * @param {boolean} hasNodes
 * @returns {Column<Row>}
 */
const cachedColumn = (pathOf, hasNodes) => ({
  title: "Cached",
  kind: "wide",
  cell: (row) => (hasNodes ? share(pathOf(row)) : note("Nothing: no cache node is in service")),
  order: (row) => measurements.get(pathOf(row)).report?.cached_percent ?? -1,
});

/** @param {string} path */
const lackingLoadsAt = (path) => loads.filter((load) => lacksCopies(load) && overlap(load.path, path));

/** @param {string} path */
const share = (path) => cachedShare(measurements.get(path), lackingLoadsAt(path).length > 0);

/** @param {string} path */
function lackWarning(path) {
  const { length } = lackingLoadsAt(path);
  return (
    length > 0 && h("p", { class: "bad" }, `Copies of ${format.count(length, "pinned load")} are missing: see Pins.`)
  );
}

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
    h("div", { "aria-live": "polite" }, share(askedPath)),
    details,
  );
}

/**
 * @param {string[]} pins
 * @param {Mount[]} all
 * @param {boolean} hasNodes
 */
function pinList(pins, all, hasNodes) {
  const byOption = pinnedByOption(all);
  const loadAt = new Map(loads.map((load) => [load.path, load]));
  const paths = [...new Set([...pins, ...byOption])];
  if (paths.length === 0) return empty("No path is pinned.");
  return pinTable.draw(
    [
      {
        title: "Path",
        cell: (path) => [path, byOption.includes(path) && note("by cache_profile=pin")],
        order: (path) => path,
      },
      numberColumn("Size", (path) => measurements.get(path).report?.bytes, format.bytes),
      cachedColumn((path) => path, hasNodes),
      {
        title: "Pinned load",
        kind: "wide",
        cell(path) {
          const load = loadAt.get(path);
          return load ? loadState(load) : note("None: lost blocks are not restored");
        },
      },
      {
        title: "Actions",
        kind: "actions",
        cell: (path) => [
          button("Measure", () => measure(path), `the pin ${path}`),
          canChange() && pins.includes(path) && button("Unpin", () => openJobForm("unpin", path), path),
        ],
      },
    ],
    paths,
  );
}
