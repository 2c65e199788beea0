// Elements and figures. Whatever comes from the node enters the page through `element`, as text.

/** @typedef {Node | string | false | null} Child */

/** @type {(tag: string, classes: string, ...children: Child[]) => HTMLElement} */
export function element(tag, classes, ...children) {
  const made = document.createElement(tag);
  if (classes) made.className = classes;
  for (const child of children) if (child) made.append(child);
  return made;
}

/** @type {(selector: string) => HTMLElement} */
export function find(selector) {
  const found = document.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page has no ${selector}`);
  return found;
}

/**
 * Replaces an element's content, unless that is the same, or the user has selected some of it to copy.
 * @type {(selector: string, ...children: Child[]) => void}
 */
export function fill(selector, ...children) {
  const [parent, selection] = [find(selector), getSelection()];
  if (selection && !selection.isCollapsed && parent.contains(selection.anchorNode)) return;
  const fresh = [...element("div", "", ...children).childNodes];
  const isSame = fresh.length === parent.childNodes.length && fresh.every((child, at) => child.isEqualNode(parent.childNodes[at]));
  if (!isSame) parent.replaceChildren(...fresh);
}

/**
 * A bar that is filled to this share.
 * @type {(share: number) => HTMLElement}
 */
export function bar(share) {
  const made = element("span", "bar");
  made.style.setProperty("--share", `${Math.round(100 * Math.min(share, 1))}%`);
  return made;
}

const DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @type {(figure: number, base: number, units: string[]) => string} */
function scaled(figure, base, units) {
  let unit = 0;
  for (; figure >= 999.5 && unit < units.length - 1; unit += 1) figure /= base;
  return DIGITS.format(figure) + units[unit];
}

/** @type {(figure: number) => string} */
export const count = (figure) => scaled(Math.round(figure * 100) / 100, 1000, ["", "k", "M", "G"]);
/** @type {(figure: number) => string} */
export const bytes = (figure) => scaled(figure, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
/** @type {(figure: number) => string} */
export const micros = (figure) => scaled(figure * 1000, 1000, [" ns", " µs", " ms", " s"]);
/** @type {(figure: number) => string} */
export const percent = (figure) => `${DIGITS.format(figure)} %`;
/** @type {(figure: number, one: string, many?: string) => string} */
export const counted = (figure, one, many = `${one}s`) => `${figure.toLocaleString("en")} ${figure === 1 ? one : many}`;
/** @type {(unixSeconds: number) => string} */
export const clock = (unixSeconds) => new Date(unixSeconds * 1000).toLocaleTimeString("en-GB");

/** @type {(seconds: number) => string} */
export function duration(seconds) {
  if (seconds < 120) return `${Math.max(seconds, 0)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} days`;
}
