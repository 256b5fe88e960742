// The share of the blocks that each node owns, as a drawing and as a table.

import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import * as format from "../lib/format.js";
import { Table, numberColumn } from "../lib/table.js";
import { noNodes, note } from "../lib/widgets.js";

/** Number of the classes `series-N` in the style sheet. */
const COLOURS = 8;
/** Length of the circle, in the units of its dashes. */
const CIRCLE = 1000;

/** @type {Table<RingNode>} */
const table = new Table("Shares of the ring", (node) => node.id, "Node");

/** @type {View} */
export const ring = {
  title: "Ring",
  async load() {
    const { epoch, nodes } = await get("ring");
    if (nodes.length === 0) return noNodes;
    const zones = [...new Set(nodes.map((node) => node.zone))].sort();
    const byZone = zones.flatMap((zone) => nodes.filter((node) => node.zone === zone));
    /** @param {RingNode} node */
    const colour = (node) => `series-${(zones.length > 1 ? zones.indexOf(node.zone) : nodes.indexOf(node)) % COLOURS}`;
    const caption = note(
      `Each arc is the share of one node${zones.length > 1 ? ", in the colour of its zone" : ""}. Shares are estimated from a sample of blocks.`,
    );
    return () =>
      h(
        "div",
        { class: "ring" },
        h("div", { class: "card" }, drawing(byZone, epoch, colour), caption),
        table.draw(columns(nodes, colour), nodes),
      );
  },
};

/** @param {number} share With hundreds of nodes, tenths of a percent would hide the differences. */
const finePercent = (share) => `${(100 * share).toFixed(2)} %`;

/**
 * @param {RingNode[]} nodes
 * @param {number} epoch
 * @param {(node: RingNode) => string} colour
 */
function drawing(nodes, epoch, colour) {
  let start = 0;
  const arcs = nodes.map((node) => {
    const length = node.share * CIRCLE;
    const gap = nodes.length > 1 ? Math.min(4, length / 4) : 0;
    const dash = { pathLength: CIRCLE, "stroke-dasharray": `${length - gap} ${CIRCLE}`, "stroke-dashoffset": -start };
    start += length;
    const title = h("title", {}, `${format.node(node.id)}: ${finePercent(node.share)}`);
    return h("circle", { r: 80, transform: "rotate(-90)", class: colour(node), ...dash }, title);
  });
  const size = format.count(nodes.length, "node");
  const labels = [h("text", { class: "figure" }, size), h("text", { y: 18 }, `epoch ${format.number(epoch)}`)];
  return h("svg", { viewBox: "-100 -100 200 200", role: "img", "aria-label": `Ring of ${size}` }, labels, arcs);
}

/**
 * @param {RingNode[]} nodes
 * @param {(node: RingNode) => string} colour
 * @returns {Column<RingNode>[]}
 */
function columns(nodes, colour) {
  const weights = nodes.reduce((sum, node) => sum + node.weight, 0);
  return [
    {
      title: "Node",
      cell: (node) => [h("span", { class: `swatch ${colour(node)}` }), format.node(node.id)],
      order: (node) => node.id,
    },
    { title: "Zone", cell: (node) => node.zone || format.NONE, order: (node) => node.zone },
    numberColumn("Weight", (node) => node.weight, format.number),
    numberColumn("Share", (node) => node.share, finePercent),
    numberColumn("Share by weight", (node) => node.weight / weights, finePercent),
  ];
}
