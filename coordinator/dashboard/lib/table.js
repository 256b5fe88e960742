// A table that the user can sort. It remembers its order between polls. On a phone, the style sheet shows each row as a card.

import { h } from "./dom.js";
import { redraw } from "./events.js";
import * as format from "./format.js";
import { button } from "./widgets.js";

/** Number of rows that are drawn until the user asks for all. */
const FIRST_ROWS = 250;
const COLLATOR = new Intl.Collator("en", { numeric: true });

/** @template Row */
export class Table {
  #showsAll = false;

  /**
   * @param {string} label
   * @param {(row: Row) => string | number} keyOf Identifies a row.
   * @param {string} sortedBy The title of a column.
   */
  constructor(label, keyOf, sortedBy, isDescending = false) {
    this.label = label;
    this.keyOf = keyOf;
    this.sortedBy = sortedBy;
    this.isDescending = isDescending;
  }

  /**
   * @param {(Column<Row> | false)[]} wanted The columns; `false` stands for one that the user may not see.
   * @param {Row[]} rows
   */
  draw(wanted, rows) {
    const columns = wanted.filter((column) => column !== false);
    const shown = this.#sort(columns, rows).slice(0, this.#showsAll ? undefined : FIRST_ROWS);
    const head = h(
      "thead",
      {},
      h(
        "tr",
        {},
        columns.map((column) => this.#header(column)),
      ),
    );
    const body = h(
      "tbody",
      {},
      shown.map((row) => this.#row(columns, row)),
    );
    const showAll = () => {
      this.#showsAll = true;
      redraw();
    };
    const more = shown.length < rows.length && button(`Show all ${format.number(rows.length)} rows`, showAll);
    return h("div", { class: "table" }, h("table", { "aria-label": this.label }, head, body), more);
  }

  /**
   * @param {Column<Row>[]} columns
   * @param {Row[]} rows
   */
  #sort(columns, rows) {
    const order = columns.find((column) => column.title === this.sortedBy)?.order;
    if (!order) return rows;
    return rows.toSorted((first, second) => {
      const [a, b] = this.isDescending ? [order(second), order(first)] : [order(first), order(second)];
      return typeof a === "number" && typeof b === "number" ? a - b : COLLATOR.compare(String(a), String(b));
    });
  }

  /** @param {Column<Row>} column */
  #header({ title, order, kind }) {
    const isSorted = title === this.sortedBy;
    const sort = () => {
      this.isDescending = isSorted ? !this.isDescending : kind === "number";
      this.sortedBy = title;
      redraw();
    };
    const direction = isSorted && (this.isDescending ? "descending" : "ascending");
    return h("th", { scope: "col", class: kind, "aria-sort": direction }, order ? button(title, sort) : title);
  }

  /**
   * @param {Column<Row>[]} columns
   * @param {Row} row
   */
  #row([first, ...others], row) {
    const cells = others.map(({ title, kind, cell }) => h("td", { class: kind, "data-label": title }, cell(row)));
    return h("tr", { "data-key": this.keyOf(row) }, h("th", { scope: "row" }, first.cell(row)), cells);
  }
}

/**
 * Returns a sortable column of numbers.
 * @template Row
 * @param {string} title
 * @param {(row: Row) => number | null | undefined} value
 * @param {(value: number) => string} show
 * @returns {Column<Row>}
 */
export function numberColumn(title, value, show) {
  /** @param {Row} row */
  const cell = (row) => {
    const known = value(row);
    return typeof known === "number" ? show(known) : format.NONE;
  };
  return { title, kind: "number", cell, order: (row) => value(row) ?? -1 };
}
