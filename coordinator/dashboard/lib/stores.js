// Shows the health of stores.

import { h } from "./dom.js";
import * as format from "./format.js";
import { Table } from "./table.js";
import { badge, note } from "./widgets.js";

/** Most nodes that a row names. */
const MAX_NAMED_NODES = 8;
const TONES = /** @type {const} */ ({
  idle: "plain",
  ok: "good",
  bypassed: "warn",
  throttling: "warn",
  refusing: "bad",
  failing: "bad",
});

/** @type {Table<StoreHealth>} */
const table = new Table("Stores in trouble", (store) => store.mount, "Mount");
/** @type {Column<StoreHealth>[]} */
const COLUMNS = [
  { title: "Mount", cell: ({ mount }) => mount, order: ({ mount }) => mount },
  { title: "State", cell: storeState },
  { title: "Since", cell: ({ since_ms }) => (since_ms === null ? format.NONE : format.time(since_ms)) },
  { title: "Seen on", cell: places },
  { title: "Last error", kind: "wide", cell: ({ last_error }) => h("div", { class: "error" }, note(last_error)) },
];

/** @param {StoreHealth[]} stores */
export const troubleTable = (stores) => table.draw(COLUMNS, stores);

/** @param {StoreHealth | undefined} store */
export function storeState(store) {
  return store ? badge(store.state, TONES[store.state]) : format.NONE;
}

/** @param {StoreHealth} store */
function places({ nodes, clients }) {
  const named = nodes.length > MAX_NAMED_NODES ? [format.count(nodes.length, "node")] : nodes.map(format.node);
  return [...named, ...(clients > 0 ? [format.count(clients, "client")] : [])].join(", ");
}
