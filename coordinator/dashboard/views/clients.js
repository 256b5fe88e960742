// The running clients with their releases.

import { canInspect, signInHint } from "../lib/account.js";
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { Table, numberColumn } from "../lib/table.js";
import { empty, filterField, matches, note } from "../lib/widgets.js";

const filter = { text: "" };
/** @type {Table<ClientGroup>} */
const table = new Table("Clients", ({ name, release }) => `${release} ${name}`, "Name");
/** @type {Column<ClientGroup>[]} */
const COLUMNS = [
  { title: "Name", cell: ({ name }) => name, order: ({ name }) => name },
  { title: "Release", cell: ({ release }) => release, order: ({ release }) => release },
  numberColumn("Processes", ({ processes }) => processes, format.number),
  numberColumn("Reads now", ({ bytes_per_second }) => bytes_per_second, format.rate),
];

/** @type {View} */
export const clients = {
  title: "Clients",
  async load() {
    if (!canInspect()) return () => signInHint("clients");
    const all = await get("clients");
    return () => [
      h("div", { class: "toolbar" }, filterField("Filter clients", filter)),
      list(all),
      note("Mounts, gateways and Python programs, by their labels or hosts. An idle one appears within ten seconds."),
    ];
  },
};

/** @param {ClientGroup[]} all */
function list(all) {
  if (all.length === 0) return empty("No client is running.");
  const found = all.filter(({ name, release }) => matches(filter, name, release));
  return found.length === 0 ? empty("No client matches the filter.") : table.draw(COLUMNS, found);
}
