// Numbers as people read them.

const GROUPED = new Intl.NumberFormat("en", { maximumFractionDigits: 0, signDisplay: "negative" });
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const THREE_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {number} value */
export const count = (value) => GROUPED.format(value);

/** @param {number} value */
export const short = (value) => SHORT.format(value);

/** @param {number} value */
export const rate = (value) => (value > 0 && value < 10 ? Math.max(value, 0.1).toFixed(1).replace(".0", "") : count(value));

/** @param {number} part */
export const percent = (part) => (part > 0 && part < 0.01 ? "<1 %" : `${Math.floor(part * 100)} %`);

/** @param {number} micros */
export const millis = (micros) => `${THREE_DIGITS.format(micros / 1000)} ms`;

/**
 * @param {number} value
 * @param {string} thing
 */
export const counted = (value, thing) => `${count(value)} ${thing}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let power = 0;
  while (value >= 1000 * 1024 ** power && power < units.length - 1) power += 1;
  return `${THREE_DIGITS.format(power === 0 ? Math.round(value) : value / 1024 ** power)} ${units[power]}`;
}

/** @param {number} value */
export const bytesPerSecond = (value) => `${bytes(value)}/s`;

/** @param {number} value */
export function bitsPerSecond(value) {
  const units = ["bit/s", "kbit/s", "Mbit/s", "Gbit/s"];
  let power = 0;
  while (value >= 1000 ** (power + 1) && power < units.length - 1) power += 1;
  return `${THREE_DIGITS.format(value / 1000 ** power)} ${units[power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

/** @param {Date} date */
export const clock = (date) => date.toLocaleTimeString("en-GB");
