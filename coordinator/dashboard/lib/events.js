// Lets any module ask the page for an update, without importing it.

const page = new EventTarget();

/** Draws the page again from the data that it has. */
export const redraw = () => void page.dispatchEvent(new Event("redraw"));

/** Fetches the data of the page now, without waiting for the next poll. */
export const reload = () => void page.dispatchEvent(new Event("reload"));

/** @param {() => void} listener */
export const onRedraw = (listener) => page.addEventListener("redraw", listener);

/** @param {() => void} listener */
export const onReload = (listener) => page.addEventListener("reload", listener);
