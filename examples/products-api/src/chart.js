// The picture, as SVG text: throughput and response time against the number of visitors, and bars of database queries.

const WIDTH = 1000;
const HEIGHT = 400;
const [TOP, BOTTOM] = [74, 306];
const THROUGHPUT = { left: 62, right: 322 };
const TIME = { left: 404, right: 664 };
const BARS = { left: 720, right: 984 };
const COLOURS = ["#7a7a7a", "#c9701a", "#1f7a5c"];
const CENTRED = 'text-anchor="middle"';

/** A round number of which a few make up `most`. */
function tick(most) {
  const power = 10 ** Math.floor(Math.log10(most / 3));
  return [1, 2, 5, 10].map((step) => step * power).find((step) => most / step <= 5);
}

const number = (value) => value.toLocaleString("en");
const text = (x, y, words, more = "") => `<text x="${x.toFixed(1)}" y="${y.toFixed(1)}" ${more}>${words}</text>`;
const rule = (x1, y1, x2, y2) => `<path d="M${x1.toFixed(1)} ${y1.toFixed(1)}L${x2.toFixed(1)} ${y2.toFixed(1)}" stroke="#ddd"/>`;
const heading = (x, title, note) => [text(x, 28, title, 'font-weight="bold"'), text(x, 46, note, 'fill="#666"')];

/** A scale has labelled marks, and gives each value its height, from 0 to 1. */
function linear(values) {
  const step = tick(Math.max(...values));
  const steps = Math.ceil(Math.max(...values) / step);
  return { marks: Array.from({ length: steps + 1 }, (_, n) => n * step), height: (value) => value / (steps * step) };
}

function logarithmic(values) {
  const low = Math.floor(Math.log10(Math.min(...values)));
  const steps = Math.floor(Math.log10(Math.max(...values))) + 1 - low;
  return { marks: Array.from({ length: steps + 1 }, (_, n) => 10 ** (low + n)), height: (value) => (Math.log10(value) - low) / steps };
}

/** A curve for each line: its points' `field` against their visitors. */
function curves(lines, { left, right }, field, scale, unit) {
  const { marks, height } = scale(lines.flatMap(({ points }) => points.map((point) => point[field])));
  const steps = lines[0].points.map(({ visitors }) => visitors);
  const x = (n) => left + ((right - left) * (n + 0.5)) / steps.length;
  const y = (value) => BOTTOM - (BOTTOM - TOP) * height(value);

  const parts = marks.flatMap((mark) => [rule(left, y(mark), right, y(mark)), text(left - 8, y(mark) + 4, number(mark) + unit, 'text-anchor="end"')]);
  parts.push(...steps.map((visitors, n) => text(x(n), BOTTOM + 20, visitors, CENTRED)));
  parts.push(text((left + right) / 2, BOTTOM + 40, "visitors at once", CENTRED));
  lines.forEach(({ name, points }, i) => {
    const path = points.map((point, n) => `${n ? "L" : "M"}${x(n).toFixed(1)} ${y(point[field]).toFixed(1)}`).join("");
    parts.push(`<path d="${path}" fill="none" stroke="${COLOURS[i]}" stroke-width="2" stroke-linejoin="round"/>`);
    points.forEach((point, n) => {
      const about = `${name}, ${point.visitors} at once: ${Math.round(point.throughput)} requests/s, ${point.ms.toFixed(2)} ms`;
      parts.push(`<circle cx="${x(n).toFixed(1)}" cy="${y(point[field]).toFixed(1)}" r="3.5" fill="${COLOURS[i]}"><title>${about}</title></circle>`);
    });
  });
  return parts;
}

function bars(lines) {
  const { left, right } = BARS;
  const most = Math.max(...lines.map((line) => line.queries));
  const width = (right - left) / lines.length;
  const parts = [rule(left, BOTTOM, right, BOTTOM)];
  lines.forEach(({ name, queries }, i) => {
    const height = ((BOTTOM - TOP - 6) * queries) / most;
    const [x, y] = [left + i * width, BOTTOM - height];
    parts.push(`<rect x="${(x + 12).toFixed(1)}" y="${y.toFixed(1)}" width="${(width - 24).toFixed(1)}" height="${height.toFixed(1)}" fill="${COLOURS[i]}"/>`);
    parts.push(text(x + width / 2, y - 6, number(Math.round(queries)), CENTRED), text(x + width / 2, BOTTOM + 20, name, CENTRED));
  });
  return parts;
}

function legend(lines) {
  return lines.flatMap(({ name }, i) => {
    const [x, y] = [190 + 124 * i, HEIGHT - 20];
    return [`<path d="M${x} ${y - 4}h20" stroke="${COLOURS[i]}" stroke-width="3"/>`, text(x + 26, y, name, `font-weight="bold" fill="${COLOURS[i]}"`)];
  });
}

/** `lines`: [{ name, points: [{ visitors, throughput, ms }], queries }], three at most. `counted`: the requests that `queries` was measured in. */
export function draw(lines, counted) {
  return [
    `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${HEIGHT}" font-family="sans-serif" font-size="12" fill="#333">`,
    `<rect width="${WIDTH}" height="${HEIGHT}" fill="#fff"/>`,
    ...heading(THROUGHPUT.left, "Requests per second", "warm cache"),
    ...curves(lines, THROUGHPUT, "throughput", linear, ""),
    ...heading(TIME.left, "Median response time", "warm cache, logarithmic scale"),
    ...curves(lines, TIME, "ms", logarithmic, " ms"),
    ...heading(BARS.left, "Database queries per 1,000 requests", `the first ${number(counted)}, from an empty cache`),
    ...bars(lines),
    ...legend(lines),
    "</svg>",
    "",
  ].join("\n");
}
