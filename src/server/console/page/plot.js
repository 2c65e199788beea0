// One chart's picture, which the node draws (../chart.rs), and the cursor on it.

import { element } from "./text.js";

/**
 * @typedef {object} Figures
 * @property {number[]} times Unix seconds.
 * @property {(number | null)[][]} lines
 * @property {number} top The value at the top of the axis.
 * @property {number} unit The axis is labelled at round multiples of this.
 */

const PATIENCE_MS = 10_000;
const DAY = 86_400;
/** The node takes whole numbers: points in thousandths of the axis, and the axis in millionths of its unit. */
const [FULL, UNIT] = [1000, 1e6];

/** @type {(figures: Figures, width: number) => string} */
function query({ times, lines, top, unit }, width) {
  const start = (times[0] - 60 * new Date(1000 * times[times.length - 1]).getTimezoneOffset()) % DAY;
  const points = lines.map((line) => line.map((figure) => (figure === null ? "" : Math.round((FULL * figure) / top))));
  return [`width=${width}`, `start=${start}`, `top=${Math.ceil((UNIT * top) / unit)}`, ...points.map((line) => `line=${line}`)].join("&");
}

/**
 * Not by fetch: the page's policy lets no script turn text into markup.
 * @type {(search: string) => Promise<Element | undefined>}
 */
function download(search) {
  return new Promise((resolve) => {
    const request = new XMLHttpRequest();
    request.open("GET", new URL(`console/chart.svg?${search}`, location.origin + location.pathname));
    request.timeout = PATIENCE_MS;
    request.addEventListener("loadend", () => resolve(request.status === 200 ? request.responseXML?.documentElement : undefined));
    request.send();
  });
}

export class Plot {
  #picture = element("div", "picture");
  /** Covers the lines, without the labels. */
  field = element("div", "field");
  area = element("div", "plot", this.#picture, this.field);
  /** @type {Figures | undefined} */
  figures;
  #format;
  /** The query of the picture that is shown. */
  #shown = "";
  #isLoading = false;

  /** @param {(figure: number) => string} format */
  constructor(format) {
    this.#format = format;
    new ResizeObserver(() => this.draw()).observe(this.area);
  }

  /** Brings the picture up to date. If the node does not answer, the old one stays until the next call. */
  async draw() {
    while (this.figures && !this.#isLoading) {
      const [wanted, { unit }] = [query(this.figures, this.area.clientWidth), this.figures];
      if (wanted === this.#shown) return;
      this.#isLoading = true;
      const svg = await download(wanted);
      this.#isLoading = false;
      if (!svg) return;
      for (const label of svg.querySelectorAll('text[text-anchor="end"]')) {
        const figure = (Number(label.textContent) * unit) / UNIT;
        label.textContent = figure === 0 ? "0" : this.#format(figure);
      }
      svg.setAttribute("preserveAspectRatio", "none");
      this.#picture.replaceChildren(svg);
      this.#shown = wanted;
    }
  }

  /** @param {number | null} at The index of a time; null: no cursor. */
  mark(at) {
    this.field.replaceChildren();
    if (at === null || !this.figures) return;
    const { times, lines, top } = this.figures;
    const cursor = this.field.appendChild(element("div", "cursor"));
    cursor.style.left = `${(100 * at) / (times.length - 1)}%`;
    lines.forEach(({ [at]: figure }, line) => {
      if (figure !== null) cursor.appendChild(element("i", `line-${line}`)).style.bottom = `${(100 * figure) / top}%`;
    });
  }
}
