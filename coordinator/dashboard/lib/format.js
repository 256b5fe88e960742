// Formats numbers, sizes and times, in the units of the command line.

/** Stands for a value that is unknown or does not apply. */
export const NONE = "–";

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
// Building a formatter takes far longer than using it.
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const DECIMAL = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const PRICE = new Intl.NumberFormat("en", { minimumFractionDigits: 4, maximumFractionDigits: 4 });
const TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** @param {number} value */
export const number = (value) => WHOLE.format(value);

/** @param {number} value */
export const decimal = (value) => DECIMAL.format(value);

/**
 * @param {number} value
 * @param {string} noun In the singular.
 */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  let unit = 0;
  // 1023.95 would be rounded to "1024.0".
  for (; value >= 1023.95 && unit < UNITS.length - 1; unit++) value /= 1024;
  return `${value.toFixed(unit === 0 ? 0 : 1)} ${UNITS[unit]}`;
}

/** @param {number} perSecond */
export const rate = (perSecond) => `${bytes(perSecond)}/s`;

/**
 * Formats a share. Only the whole is shown as 100 %.
 * @param {number} part
 * @param {number} whole
 */
export function percent(part, whole = 1) {
  if (whole === 0) return NONE;
  return `${Math.min(Math.round((1000 * part) / whole), part < whole ? 999 : Infinity) / 10} %`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 10) return `${Number(seconds.toFixed(1))} s`;
  const whole = Math.round(seconds);
  const [minutes, hours] = [Math.floor(whole / 60), Math.floor(whole / 3600)];
  if (minutes === 0) return `${whole} s`;
  if (hours === 0) return `${minutes} min ${whole % 60} s`;
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** @param {number} unixMs */
export const time = (unixMs) => TIME.format(unixMs);

/** @param {number | null | undefined} cost In the currency of the mount's prices, which Millpond does not know. */
export const price = (cost) => (typeof cost === "number" ? PRICE.format(cost) : NONE);

/** @param {number} id */
export const node = (id) => `node-${id}`;

/** @param {string} text */
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/** @param {string} text */
export const sentence = (text) => (text.endsWith(".") ? text : `${text}.`);

/** @param {unknown} error */
export const message = (error) => (error instanceof Error ? error.message : String(error));
