// A modal form. The browser keeps the focus in it, closes it on Escape, and then returns the focus.

import { h, update } from "./dom.js";
import { reload } from "./events.js";
import * as format from "./format.js";
import { notify } from "./notice.js";

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {Content} content
 * @property {string} submit Text of the button that runs the action.
 * @property {boolean} [isDangerous] Gives the focus to the button that does nothing.
 * @property {(form: FormData) => Promise<Outcome>} action If it throws, the dialog stays open.
 */

/** @param {DialogOptions} options */
export function openDialog({ title, content, submit, isDangerous = false, action }) {
  const problem = h("p", { class: "bad", role: "alert" });
  const buttons = [
    h("button", { type: "button", autofocus: isDangerous, onclick: () => dialog.close() }, "Close"),
    h("button", { class: isDangerous ? "danger" : "primary" }, submit),
  ];
  const heading = h("h2", { id: "dialog-title" }, title);
  const form = /** @type {HTMLFormElement} */ (
    h("form", {}, heading, content, problem, h("div", { class: "actions" }, buttons))
  );
  const dialog = /** @type {HTMLDialogElement} */ (h("dialog", { "aria-labelledby": "dialog-title" }, form));

  form.onsubmit = async (event) => {
    event.preventDefault();
    // A double click must not start two jobs.
    if (form.ariaBusy === "true") return;
    form.ariaBusy = "true";
    update(problem);
    try {
      const { text, tone } = await action(new FormData(form));
      notify(text, tone);
      dialog.close();
      reload();
    } catch (error) {
      if (dialog.open) update(problem, format.message(error));
      else notify(format.message(error), "bad");
    }
    form.ariaBusy = "false";
  };
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
}
