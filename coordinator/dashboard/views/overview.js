// The health, capacity, last hour and coordinators of the cluster.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { canInspect } from "../lib/account.js";
import { graphGrid } from "../lib/graphs.js";
import { troubleTable } from "../lib/stores.js";
import { Table } from "../lib/table.js";
import { badge, facts, fill, note, section, withCommands } from "../lib/widgets.js";

/** Number of problems that are shown unfolded. A lost rack makes one for each of its nodes. */
const FIRST_PROBLEMS = 5;

/** @type {Table<Coordinator>} */
const table = new Table("Coordinators", (coordinator) => coordinator.address, "Address");
/** @type {Column<Coordinator>[]} */
const COLUMNS = [
  { title: "Address", cell: (coordinator) => coordinator.address, order: (coordinator) => coordinator.address },
  { title: "Role", cell: role },
  { title: "Release", cell: (coordinator) => coordinator.release || format.NONE },
];

/** @type {View} */
export const overview = {
  title: "Overview",
  async load(cluster) {
    // Only a leader has jobs and usage, and this view matters most when there is none.
    const isAvailable =
      canInspect() && cluster.coordinators.some((coordinator) => coordinator.leads && !coordinator.silent);
    const [activity, stores, graphs] = isAvailable
      ? await Promise.all([
          Promise.all([get("jobs"), get("usage")]).catch(() => null),
          get("stores").catch(() => null),
          get("graphs").catch(() => null),
        ])
      : [];
    const troubled = stores?.filter((store) => store.last_error !== null) ?? [];
    return () => [
      health(cluster),
      troubled.length > 0 && section("Stores in trouble", troubleTable(troubled)),
      h("div", { class: "tiles" }, capacityTiles(cluster), activity && activityTiles(...activity)),
      graphs && section("Last hour", graphGrid(graphs)),
      section("Coordinators", table.draw(COLUMNS, cluster.coordinators)),
      section("Cluster", h("div", { class: "card" }, identity(cluster))),
    ];
  },
};

/** @param {Cluster} cluster */
function health({ healthy, problems, advice = [] }) {
  /** @param {string[]} some */
  const list = (some) =>
    h(
      "ul",
      {},
      some.map((problem) => h("li", {}, withCommands(problem))),
    );
  const rest = problems.slice(FIRST_PROBLEMS);
  return h(
    "div",
    { class: `card health ${healthy ? "good" : "bad"}` },
    h(
      "strong",
      {},
      healthy ? "The cluster is healthy." : `The cluster has ${format.count(problems.length, "problem")}.`,
    ),
    !healthy && list(problems.slice(0, FIRST_PROBLEMS)),
    rest.length > 0 && h("details", {}, h("summary", {}, `${rest.length} more`), list(rest)),
    advice.length > 0 && list(advice),
  );
}

/**
 * @param {string} title
 * @param {string} figure
 * @param {Content} detail
 */
const tile = (title, figure, detail) =>
  h("div", { class: "card tile" }, h("h2", {}, title), h("strong", {}, figure), detail);

/**
 * @param {string} title
 * @param {number} used
 * @param {number} capacity
 */
const tierTile = (title, used, capacity) =>
  tile(title, format.percent(used, capacity), capacity > 0 ? fill(title, used, capacity) : note("No capacity"));

/** @param {Cluster} cluster */
const capacityTiles = (cluster) => [
  tile("Nodes in service", `${cluster.serving_nodes} of ${cluster.nodes}`, note(format.count(cluster.mounts, "mount"))),
  tierTile("Memory", cluster.memory_used, cluster.memory_capacity),
  tierTile("Disk", cluster.disk_used, cluster.disk_capacity),
];

/**
 * @param {Job[]} jobs
 * @param {UsageTables} usage
 */
function activityTiles(jobs, { mounts }) {
  /** @param {(row: UsageRow) => number} value */
  const sum = (value) => mounts.reduce((total, row) => total + value(row), 0);
  /** @param {Job["state"]} state */
  const jobsIn = (state) => jobs.filter((job) => job.state === state).length;
  const [read, missed] = [sum((row) => row.total.read_bytes), sum((row) => row.total.missed_bytes)];
  const [reading, missing] = [sum((row) => row.per_minute.read_bytes), sum((row) => row.per_minute.missed_bytes)];
  const soFar = read > 0 ? `${format.percent(read - missed, read)} so far` : "Nothing was read yet";
  return [
    tile("Reads now", format.rate(reading / 60), note(`${format.bytes(read)} so far`)),
    tile("Hit rate now", format.percent(reading - missing, reading), note(soFar)),
    tile("Running jobs", String(jobsIn("running")), note(`${jobsIn("queued")} queued, ${jobsIn("failed")} failed`)),
  ];
}

/** @param {Cluster} cluster */
const identity = (cluster) =>
  facts([
    ["Id", h("code", {}, cluster.cluster)],
    ["Release", cluster.release],
    ["Block size", format.bytes(cluster.block_size)],
    ["Epoch", format.number(cluster.epoch)],
    ["REST API", h("a", { href: "api/v1/openapi.json" }, "openapi.json")],
  ]);

/** @param {Coordinator} coordinator */
function role({ silent, leads, votes }) {
  if (silent) return badge("no answer", "bad");
  if (leads) return badge("leader", "good");
  return votes ? badge("follower") : badge("catching up", "warn");
}
