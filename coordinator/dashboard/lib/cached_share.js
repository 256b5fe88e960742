// Shows the result of a measurement.

import { h } from "./dom.js";
import * as format from "./format.js";
import { MAX_FILES } from "./measurements.js";
import { Table, numberColumn } from "./table.js";
import { bar, facts, failureList, note } from "./widgets.js";

/** @type {Table<CachedAtNode>} */
const table = new Table("Cached bytes by node", (row) => row.node, "Node");
/** @type {Column<CachedAtNode>[]} */
const COLUMNS = [
  { title: "Node", cell: (row) => format.node(row.node), order: (row) => row.node },
  numberColumn("In memory", (row) => row.memory_bytes, format.bytes),
  numberColumn("Only on disk", (row) => row.disk_bytes, format.bytes),
];

/**
 * Returns the cached share with a bar, and the reasons why it may be wrong.
 * @param {{ report?: CachedReport, error?: string, isPending: boolean }} measurement
 * @param {boolean} lacksCopies True if a pinned load at this path lacks copies. One copy of each block may still be cached.
 * @returns {Content}
 */
export function cachedShare({ report, error, isPending }, lacksCopies) {
  if (!report)
    return error && !isPending ? h("p", { class: "bad" }, error) : note(isPending ? "Measuring…" : "Not measured");
  const { cached_percent: percent, cached_bytes, bytes, cached_files, files, silent_nodes, failures } = report;
  const sizes = `${format.bytes(cached_bytes)} of ${format.bytes(bytes)}`;
  /** @param {string} text */
  const warning = (text) => h("p", { class: "note warn" }, text);
  return [
    // The API counts nothing as 100 % cached, which would mislead here.
    files === 0
      ? note(failures.length > 0 ? "Unknown" : "No files")
      : [
          h("strong", {}, `${percent} % cached`),
          bar(
            `Cached share of ${report.path}`,
            percent / 100,
            lacksCopies ? "warn" : percent === 100 ? "good" : "accent",
          ),
          note(`${sizes}, ${format.number(cached_files)} of ${format.count(files, "file")}`),
        ],
    isPending && note("Measuring again…"),
    !report.complete &&
      files >= MAX_FILES &&
      warning(`Stopped after ${format.count(files, "file")}; "millpond du --cached" measures all.`),
    silent_nodes.length > 0 &&
      warning(`No answer from ${silent_nodes.map(format.node).join(", ")}: these blocks count as not cached.`),
    failures.length > 0 &&
      h("details", {}, h("summary", { class: "bad" }, "Some paths could not be listed"), failureList(failures)),
  ];
}

/**
 * Returns the cached bytes by tier and by node.
 * @param {CachedReport} report
 */
export const cachedDetails = (report) => [
  facts([
    ["In memory", format.bytes(report.memory_bytes)],
    ["Only on disk", format.bytes(report.disk_bytes)],
    ["Pinned", format.bytes(report.pinned_bytes)],
  ]),
  report.nodes.length > 0 &&
    h(
      "details",
      {},
      h("summary", {}, `On ${format.count(report.nodes.length, "node")}`),
      table.draw(COLUMNS, report.nodes),
    ),
];
