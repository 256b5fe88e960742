// Shows the outcome of an action at the bottom of the page.

import { byId, h, update } from "./dom.js";
import { reload } from "./events.js";
import * as format from "./format.js";
import { button } from "./widgets.js";

/** Time for which good news is shown, in milliseconds. Errors stay until they are dismissed. */
const NOTICE_TIME = 6000;

let timer = 0;

/**
 * @param {string} text
 * @param {"good" | "bad"} tone
 */
export function notify(text, tone = "good") {
  const dismiss = () => update(byId("notice"));
  clearTimeout(timer);
  if (tone === "good") timer = setTimeout(dismiss, NOTICE_TIME);
  update(byId("notice"), h("div", { class: tone }, h("span", {}, text), tone === "bad" && button("Dismiss", dismiss)));
}

/**
 * Waits for a change, shows its outcome, and fetches the data of the page again.
 * @param {Promise<unknown>} change
 * @param {string} success
 */
export async function reportOutcome(change, success) {
  try {
    await change;
    notify(success);
  } catch (error) {
    notify(format.message(error), "bad");
  }
  reload();
}
