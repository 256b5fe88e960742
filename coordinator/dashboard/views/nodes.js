// The cache nodes, with the actions cordon, uncordon and drain.

import { canChange } from "../lib/account.js";
import { get, post } from "../lib/api.js";
import { openDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { reportOutcome } from "../lib/notice.js";
import { Table, numberColumn } from "../lib/table.js";
import { badge, button, empty, fill, filterField, matches, noNodes, note } from "../lib/widgets.js";

const TONES = /** @type {const} */ ({
  joining: "accent",
  active: "good",
  draining: "warn",
  left: "plain",
  dead: "bad",
});
const CONSEQUENCES = {
  cordon:
    "The other nodes take over its share of the ring. It keeps running, and serves the blocks that it has cached.",
  drain:
    "It moves its blocks to the other nodes, and its process ends. Started again, it owns nothing until you uncordon it.",
};
const RESULTS = {
  cordon: { changed: "is cordoned", unchanged: "was cordoned already" },
  drain: { changed: "is draining", unchanged: "was draining already" },
  uncordon: { changed: "may own blocks again", unchanged: "was not cordoned" },
};

const filter = { text: "" };
/** @type {Table<CacheNode>} */
const table = new Table("Nodes", (node) => node.id, "Node");
/** @type {Column<CacheNode>[]} */
const COLUMNS = [
  { title: "Node", cell: (node) => [format.node(node.id), note(node.address)], order: (node) => node.id },
  { title: "State", cell: stateBadges, order: stateName },
  { title: "Zone", cell: (node) => node.zone || format.NONE, order: (node) => node.zone },
  {
    title: "Memory",
    cell: ({ stats }) => fill("Memory", stats.memory_used, stats.memory_capacity),
    order: ({ stats }) => stats.memory_used,
  },
  {
    title: "Disk",
    cell: ({ stats }) => fill("Disk", stats.disk_used, stats.disk_capacity),
    order: ({ stats }) => stats.disk_used,
  },
  numberColumn("Hits", (node) => node.hit_ratio, format.percent),
  numberColumn("Served", (node) => node.stats.served_bytes, format.bytes),
  numberColumn(
    "Heartbeat",
    (node) => node.heartbeat_age_ms,
    (ms) => `${format.duration(Math.floor(ms / 1000))} ago`,
  ),
  { title: "Release", cell: (node) => node.release || format.NONE, order: (node) => node.release },
];

/** @type {View} */
export const nodes = {
  title: "Nodes",
  async load() {
    const all = await get("nodes");
    return () => (all.length === 0 ? noNodes() : list(all));
  },
};

/** @param {CacheNode[]} all */
function list(all) {
  const found = all.filter((node) =>
    matches(filter, format.node(node.id), node.address, node.zone, stateName(node), node.release),
  );
  return [
    h(
      "div",
      { class: "toolbar" },
      filterField("Filter nodes", filter),
      note(`${found.length} of ${format.count(all.length, "node")}`),
    ),
    found.length === 0
      ? empty("No node matches the filter.")
      : table.draw([...COLUMNS, canChange() && { title: "Actions", kind: "actions", cell: actions }], found),
  ];
}

/** @param {CacheNode} node */
function stateName({ state, stats }) {
  return state === "draining" && stats.drain_left === 0 ? "cordoned" : state;
}

/** @param {CacheNode} node */
function stateBadges(node) {
  const { state, stats, unreachable } = node;
  return [
    badge(stateName(node), TONES[state]),
    unreachable !== null && badge("unreachable", "bad"),
    stats.disks_not_read + stats.disks_not_written > 0 && badge("disk fails", "bad"),
    stats.disks_full > 0 && badge("disk full"),
    (state === "draining" || (state === "active" && stats.drain_left > 0)) &&
      note(stats.drain_left > 0 ? `${format.count(stats.drain_left, "block")} to move` : "owns no blocks"),
  ];
}

/** @param {CacheNode} node */
function actions({ id, state }) {
  const name = format.node(id);
  const uncordon = () => reportOutcome(change(id, "uncordon"));
  return [
    // A drained node stays cordoned after it has left.
    state === "active" ? button("Cordon", () => confirm(id, "cordon"), name) : button("Uncordon", uncordon, name),
    (state === "active" || state === "draining") && button("Drain", () => confirm(id, "drain"), name),
  ];
}

/**
 * @param {number} id
 * @param {"cordon" | "drain"} action
 */
function confirm(id, action) {
  openDialog({
    title: `${format.capitalized(action)} ${format.node(id)}?`,
    content: h("p", {}, CONSEQUENCES[action]),
    submit: format.capitalized(action),
    isDangerous: true,
    action: () => change(id, action),
  });
}

/**
 * @param {number} id
 * @param {keyof typeof RESULTS} action
 * @returns {Promise<Outcome>}
 */
async function change(id, action) {
  /** @type {CacheNode} */
  const { changed, state } = await post(`nodes/${id}/${action}`);
  const name = format.node(id);
  const absence = state === "dead" || state === "left" ? " It is not running: start it again." : "";
  return changed
    ? { text: `${name} ${RESULTS[action].changed}.${absence}` }
    : { text: `Nothing was changed: ${name} ${RESULTS[action].unchanged}.${absence}`, tone: "warn" };
}
