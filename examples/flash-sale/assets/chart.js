// Draws SVG charts from numbers, labels and colour class names. It is independent of the sale. Labels are inserted as
// text, never as markup.

const SPACE = "http://www.w3.org/2000/svg";

function shape(tag, attributes, ...children) {
  const made = document.createElementNS(SPACE, tag);
  for (const [name, value] of Object.entries(attributes)) {
    made.setAttribute(name, typeof value === "number" ? String(Math.round(value * 100) / 100) : value);
  }
  made.append(...children);
  return made;
}

function text(content, attributes) {
  const made = shape("text", attributes);
  made.textContent = content;
  return made;
}

function hint(content) {
  const made = shape("title", {});
  made.textContent = content;
  return made;
}

function sheet(place, height, label) {
  const width = Math.max(place.clientWidth, 240);
  const drawing = shape("svg", { viewBox: `0 0 ${width} ${height}`, height, role: "img", "aria-label": label });
  place.replaceChildren(drawing);
  return { drawing, width };
}

// The left margin for the longest label, limited to 35% of the width.
function margin(labels, width) {
  return Math.min(width * 0.35, 14 + 7 * Math.max(0, ...labels.map((label) => label.length)));
}

// Rounds up to 1, 2, 2.5 or 5 times a power of ten.
export function roundUp(value) {
  if (!(value > 0)) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 2.5, 5, 10].map((step) => step * power).find((step) => step >= value * 0.9999);
}

// Draws one bar per row: { label, value, text, colour, mark? }. The part beyond the mark is red. The scale ends at the
// longest bar, or with `round` at the next round number.
export function bars(place, rows, label, { round = true } = {}) {
  const tall = 34;
  const { drawing, width } = sheet(place, rows.length * tall + 4, label);
  const left = rows.some((row) => row.label) ? margin(rows.map((row) => row.label), width) : 0;
  const longest = Math.max(0, ...rows.map((row) => row.text.length));
  const right = longest ? 12 + 7.5 * longest : 0;
  const highest = Math.max(1, ...rows.map((row) => Math.max(row.value, row.mark ?? 0)));
  const most = round ? roundUp(highest) : highest * 1.06;
  const scale = (value) => (Math.max(0, width - left - right) * value) / most;
  rows.forEach((row, index) => {
    const y = index * tall + 6;
    const group = shape("g", { class: `colour-${row.colour}` });
    const within = Math.min(row.value, row.mark ?? Infinity);
    group.append(
      text(row.label, { x: 0, y: y + 16, class: "strong" }),
      shape("rect", { x: left, y, width: width - left - right, height: 22, rx: 5, class: "track" }),
      shape("rect", { x: left, y, width: scale(within), height: 22, rx: 5, class: "bar" }, hint(`${row.label}: ${row.text}`)),
    );
    if (row.value > within) {
      group.append(shape("rect", { x: left + scale(within), y, width: scale(row.value - within), height: 22, class: "over" }));
    }
    if (row.mark !== undefined) {
      group.append(shape("line", { x1: left + scale(row.mark), x2: left + scale(row.mark), y1: y - 4, y2: y + 26, class: "mark" }));
    }
    group.append(text(row.text, { x: width, y: y + 16, "text-anchor": "end", class: "strong" }));
    drawing.append(group);
  });
}

// Draws one curve per line: { label, colour, points: [[x, y], ..] }. If a curve exceeds the horizontal mark, the area
// above the mark is shaded red.
export function curves(place, lines, { mark, sayX, sayY, label, height = 260 }) {
  const { drawing, width } = sheet(place, height, label);
  const all = lines.flatMap((line) => line.points);
  const mostX = Math.max(1, ...all.map(([x]) => x));
  const highest = Math.max(1, mark ?? 0, ...all.map(([, y]) => y)) * 1.04;
  const left = 12 + 7 * sayY(Math.round(highest)).length;
  const [top, bottom, right] = [14, 26, 14];
  const x = (value) => left + ((width - left - right) * value) / mostX;
  const y = (value) => height - bottom - ((height - top - bottom) * value) / highest;
  const step = Math.ceil(roundUp(highest / 4));
  for (let value = 0; value <= highest; value += step) {
    drawing.append(
      shape("line", { x1: left, x2: width - right, y1: y(value), y2: y(value), class: "rule" }),
      text(sayY(value), { x: left - 8, y: y(value) + 4, "text-anchor": "end" }),
    );
  }
  const stride = roundUp(mostX / Math.max(2, Math.min(8, width / 110)));
  for (let value = 0; value <= mostX; value += stride) {
    const anchor = value === 0 ? "start" : value > mostX * 0.95 ? "end" : "middle";
    drawing.append(text(sayX(value), { x: x(value), y: height - 6, "text-anchor": anchor }));
  }
  if (mark !== undefined) {
    if (all.some(([, value]) => value > mark)) {
      drawing.append(shape("rect", { x: left, y: top, width: width - left - right, height: Math.max(0, y(mark) - top), class: "over-area" }));
    }
    drawing.append(shape("line", { x1: left, x2: width - right, y1: y(mark), y2: y(mark), class: "mark" }));
  }
  for (const line of lines) {
    if (line.points.length === 0) continue;
    const path = line.points.map(([px, py], index) => `${index ? "L" : "M"}${x(px).toFixed(1)} ${y(py).toFixed(1)}`).join("");
    const [lastX, lastY] = line.points.at(-1);
    drawing.append(
      shape("g", { class: `colour-${line.colour}` },
        shape("path", { d: path, class: "curve" }, hint(line.label)),
        shape("circle", { cx: x(lastX), cy: y(lastY), r: 5, class: "tip" }, hint(`${line.label}: ${sayY(lastY)}`)),
      ),
    );
  }
}

// Draws percentiles on a logarithmic scale. Each row is { label, colour, steps: [p50, p90, p99, max], text }.
export function ranges(place, rows, { say, label }) {
  const tall = 34;
  const height = rows.length * tall + 26;
  const { drawing, width } = sheet(place, height, label);
  const left = margin(rows.map((row) => row.label), width);
  const right = 16;
  const steps = rows.flatMap((row) => row.steps).filter((value) => value > 0);
  const low = Math.floor(Math.log10(Math.min(...steps, 1_000_000)));
  const high = Math.max(low + 1, Math.ceil(Math.log10(Math.max(...steps, 1))));
  const x = (value) => left + ((width - left - right) * (Math.log10(Math.max(value, 10 ** low)) - low)) / (high - low);
  for (let power = low; power <= high; power += 1) {
    drawing.append(
      shape("line", { x1: x(10 ** power), x2: x(10 ** power), y1: 0, y2: height - 20, class: "rule" }),
      text(say(10 ** power), { x: x(10 ** power), y: height - 4, "text-anchor": power === high ? "end" : "middle" }),
    );
  }
  rows.forEach((row, index) => {
    const y = index * tall + 17;
    const group = shape("g", { class: `colour-${row.colour}` }, text(row.label, { x: 0, y: y + 4, class: "strong" }));
    const [middle, most, nearly, longest] = row.steps;
    if (middle > 0) {
      group.append(
        shape("line", { x1: x(middle), x2: x(longest), y1: y, y2: y, class: "thread" }),
        shape("line", { x1: x(middle), x2: x(most), y1: y, y2: y, class: "core" }),
        shape("circle", { cx: x(nearly), cy: y, r: 4, class: "end" }),
        shape("circle", { cx: x(longest), cy: y, r: 2.5, class: "end" }),
        shape("circle", { cx: x(middle), cy: y, r: 6.5, class: "dot" }, hint(`${row.label}: ${row.text}`)),
      );
    }
    drawing.append(group);
  });
}
