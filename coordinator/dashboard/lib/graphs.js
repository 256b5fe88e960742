// Shows the graphs of the last hour, which the coordinator draws.

import { h } from "./dom.js";
import * as format from "./format.js";

/** @param {Graph[]} graphs */
export const graphGrid = (graphs) => h("div", { class: "graphs" }, graphs.map(graph));

/** @param {Graph} graph */
function graph({ title, unit, svg, series }) {
  const picture = new DOMParser().parseFromString(svg, "image/svg+xml").documentElement;
  picture.setAttribute("role", "img");
  picture.setAttribute("aria-label", `${title}, over time`);
  return h(
    "figure",
    { class: "card graph", "aria-label": title },
    h("figcaption", {}, h("strong", {}, title), ` (${unit})`),
    picture,
    h("ul", { class: "legend" }, series.map(legend)),
  );
}

/** @param {Graph["series"][number]} series */
function legend({ name, colour, latest }) {
  const swatch = h(
    "svg",
    { viewBox: "0 0 2 2", "aria-hidden": "true" },
    h("rect", { width: 2, height: 2, fill: colour }),
  );
  return h("li", {}, swatch, `${name} `, h("strong", {}, latest === null ? format.NONE : format.decimal(latest)));
}
