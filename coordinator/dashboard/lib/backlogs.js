// The table of the write-back mounts, with the changes that their stores lack.

import * as format from "./format.js";
import { Table, numberColumn } from "./table.js";
import { badge, note } from "./widgets.js";

/** @type {Table<Backlog>} */
const table = new Table("Backlogs", (backlog) => backlog.mount, "Mount");

/** @type {Column<Backlog>[]} */
const COLUMNS = [
  { title: "Mount", cell: ({ mount }) => mount, order: ({ mount }) => mount },
  { title: "Layout", cell: ({ layout }) => layout },
  numberColumn("Changes", ({ records }) => records, format.number),
  numberColumn("Size", ({ bytes }) => bytes, format.bytes),
  numberColumn("Age", ({ oldest }) => (oldest ? oldest.age_ms / 1000 : undefined), format.duration),
  numberColumn("Conflicts", ({ conflicts }) => conflicts, format.number),
  { title: "State", kind: "wide", cell: (it) => [state(it), it.oldest && note(it.blocked ?? it.oldest.path)] },
];

/** @param {Backlog[]} backlogs */
export const backlogTable = (backlogs) => table.draw(COLUMNS, backlogs);

/**
 * Returns the badge for the worst condition of a backlog.
 * @param {Backlog} backlog
 */
function state({ unreadable, blocked, is_full, degraded, records }) {
  if (unreadable > 0) return badge(format.count(unreadable, "unreadable file"), "bad");
  if (blocked !== null) return badge("Blocked", "bad");
  if (is_full) return badge("Full", "bad");
  if (degraded > 0) return badge(format.count(degraded, "degraded file"), "bad");
  return records > 0 ? badge("Shipping") : badge("Shipped", "good");
}
