// The hit rate at several sizes of a tier, from 0 to 100 %. The sizes are evenly spaced: most are twice the one before.

import { bytes, percent, svg } from "./dom.js";

const [WIDTH, HEIGHT, SIDE, TOP, BOTTOM] = [560, 180, 40, 22, 24];

export function curve(points) {
  const x = (at) => SIDE + (at * (WIDTH - 2 * SIDE)) / (points.length - 1);
  const y = (rate) => TOP + (1 - rate) * (HEIGHT - TOP - BOTTOM);
  const line = (kind, rate) => svg("polyline", { class: kind, points: points.map((point, at) => `${x(at)},${y(rate(point))}`).join(" ") });
  const size = (point) => `${point.bytes > 0 ? bytes(point.bytes) : "none"}${point.is_present ? " (now)" : ""}`;
  const marks = points.map((point, at) => svg("g", { class: point.is_present ? "present" : "" },
    svg("circle", { cx: x(at), cy: y(point.hit_rate), r: 4 }),
    svg("text", { x: x(at), y: y(point.hit_rate) - 10 }, percent(point.hit_rate, 1)),
    svg("text", { x: x(at), y: HEIGHT - 6 }, size(point))));
  const says = points.map((point) => `${size(point)}: ${percent(point.hit_rate, 1)}`).join(", ");
  return svg("svg", { class: "curve", viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": says },
    svg("path", { d: `M0 ${y(0)}H${WIDTH}` }), line("near", (point) => point.hit_rate - point.drive_rate), line("", (point) => point.hit_rate), ...marks);
}
