// The reads and their cost, by mount, client, node or prefix.

import { canInspect, signInHint } from "../lib/account.js";
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { redraw } from "../lib/events.js";
import * as format from "../lib/format.js";
import { Table, numberColumn } from "../lib/table.js";
import { empty, filterField, matches, note } from "../lib/widgets.js";

const GROUPS = /** @type {const} */ ([
  { key: "mounts", name: "mount" },
  { key: "clients", name: "client" },
  { key: "nodes", name: "node" },
  { key: "prefixes", name: "prefix" },
]);

/** @type {(typeof GROUPS)[number]} */
let group = GROUPS[0];
const filter = { text: "" };
/** @type {Table<UsageRow>} */
const table = new Table("Usage", (row) => row.name, "Read", true);

/**
 * Returns the column for the share of the bytes that one tier delivered.
 * @param {string} title
 * @param {(total: Usage) => number} bytes
 * @returns {Column<UsageRow>}
 */
const tierColumn = (title, bytes) =>
  numberColumn(title, ({ total }) => (total.read_bytes > 0 ? bytes(total) / total.read_bytes : null), format.percent);

/** @type {Column<UsageRow>[]} */
const COLUMNS = [
  { title: "Name", cell: (row) => row.name, order: (row) => row.name },
  numberColumn("Now", (row) => row.per_minute.read_bytes / 60, format.rate),
  numberColumn("Read", ({ total }) => total.read_bytes, format.bytes),
  tierColumn("Client cache", (total) => total.client_memory_bytes + total.client_disk_bytes),
  tierColumn("Node memory", (total) => total.node_memory_bytes),
  tierColumn("Node disk", (total) => total.node_disk_bytes),
  tierColumn("Missed", (total) => total.missed_bytes),
  numberColumn("Waited", ({ total }) => total.wait_us / 1e6, format.duration),
  numberColumn(
    "Store requests",
    ({ total }) => total.store_reads + total.store_lists + total.store_writes + total.store_deletes,
    format.number,
  ),
  numberColumn("From store", ({ total }) => total.store_read_bytes, format.bytes),
  numberColumn("Cost", (row) => row.cost, format.price),
];

/** @type {View} */
export const usage = {
  title: "Usage",
  async load() {
    if (!canInspect()) return () => signInHint("usage");
    const tables = await get("usage");
    return () => [
      h(
        "div",
        { class: "toolbar" },
        h("div", { class: "choices", role: "group", "aria-label": "Table" }, GROUPS.map(choice)),
        filterField("Filter names", filter),
      ),
      list(tables[group.key]),
      note(
        `Counted since ${format.time(tables.since_ms)}, without reads from the kernel's page cache. Cost goes by a mount's own prices, or else by its cloud's.`,
      ),
    ];
  },
};

/** @param {typeof group} offered */
function choice(offered) {
  const onclick = () => {
    group = offered;
    redraw();
  };
  return h("button", { type: "button", "aria-pressed": String(offered === group), onclick }, `By ${offered.name}`);
}

/** @param {UsageRow[]} rows */
function list(rows) {
  if (rows.length === 0) return empty(`No ${group.name} has any usage yet.`);
  const found = rows.filter((row) => matches(filter, row.name));
  return found.length === 0 ? empty(`No ${group.name} matches the filter.`) : table.draw(COLUMNS, found);
}
