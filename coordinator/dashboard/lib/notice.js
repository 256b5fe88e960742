// Shows the outcome of an action at the bottom of the page.

import { byId, h, update } from "./dom.js";
import { reload } from "./events.js";
import * as format from "./format.js";
import { button } from "./widgets.js";

/** Time for which good news is shown, in milliseconds. Other notices stay until they are dismissed. */
const NOTICE_TIME = 6000;

let timer = 0;

/**
 * @param {string} text
 * @param {"good" | "warn" | "bad"} tone
 */
export function notify(text, tone = "good") {
  const dismiss = () => update(byId("notice"));
  clearTimeout(timer);
  if (tone === "good") timer = setTimeout(dismiss, NOTICE_TIME);
  update(byId("notice"), h("div", { class: tone }, h("span", {}, text), tone !== "good" && button("Dismiss", dismiss)));
}

/**
 * Waits for a change, shows its outcome, and fetches the data of the page again.
 * @param {Promise<Outcome>} change
 */
export async function reportOutcome(change) {
  try {
    const { text, tone } = await change;
    notify(text, tone);
  } catch (error) {
    notify(format.message(error), "bad");
  }
  reload();
}
