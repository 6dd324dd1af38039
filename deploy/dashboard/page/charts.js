// The charts of a service or a node. They use the functions of dom.js and page.js.
"use strict";

/** @typedef {{at: number, cpus: number, memory: number, requests: number, errors: number}} Point */
/** @typedef {{step: number, points: Point[], deploys: {at: number, label: string}[], notices: string[]}} UsageHistory */

const SAMPLE_DELAY_MS = 15000;
const SPANS = { day: 86400000, hour: 3600000 };
/** @type {() => keyof typeof SPANS} */
const span = () => (setting("span") === "hour" ? "hour" : "day");

/** @type {(rate: number) => string} */
const perMinute = (rate) => `${Number((rate * 60).toPrecision(3))}/min`;
/** @type {(ms: number) => string} */
const stepText = (ms) => (ms > 60000 ? `${ms / 60000} minutes` : `${ms / 1000} seconds`);
/** The scale goes up to `least` or more, so that noise looks flat. */
const CHARTS = [
  { key: "cpus", title: "CPU", least: 0.1, text: (cpus) => cpus.toFixed(2) },
  { key: "memory", title: "Memory", least: 2 ** 22, text: (bytes) => size(bytes) },
  { key: "requests", title: "Requests", least: 1 / 60, text: perMinute },
  { key: "errors", title: "Errors (5xx)", least: 1 / 60, text: perMinute },
];

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Child[]) => Element} */
const shape = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
/** @type {(ms: number) => string} */
const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit" });

/** @type {(history: UsageHistory, kind: (typeof CHARTS)[0], from: number, to: number) => HTMLElement} */
function chart({ step, points, deploys }, { key, title, least, text }, from, to) {
  const peak = Math.max(...points.map((point) => point[key]));
  const x = (at) => ((at - from) / (to - from)) * 100;
  const width = x(from + step);
  // Bars, so that a time without samples stays empty.
  const bars = points.map((point) => {
    const height = Math.max(1, (point[key] / Math.max(peak, least)) * 92);
    return shape("rect", { x: x(point.at), y: 100 - height, width, height }, shape("title", {}, `${clock(point.at)}: ${text(point[key])}`));
  });
  const marks = deploys.filter(({ at }) => at >= from).map(({ at, label }) =>
    shape("line", { class: "deploy", x1: x(at), x2: x(at), y1: 0, y2: 100 }, shape("title", {}, `${clock(at)}: ${label}`)));
  const last = points.at(-1);
  // A node writes a step when that has ended.
  const age = last.at + 2 * step + SAMPLE_DELAY_MS < to ? ` at ${clock(last.at)}` : "";
  const summary = `last ${text(last[key])}${age}, peak ${text(peak)}`;
  return element("section", { class: "card chart", "data-chart": key },
    element("h3", {}, title, element("span", { class: "muted" }, summary)),
    shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title}: ${summary}` }, bars, marks),
    element("div", { class: "axis muted" }, [from, (from + to) / 2, to].map((at) => element("span", {}, clock(at)))));
}

/** @type {(source: Source) => Child} */
function charts({ data, error }) {
  const head = element("h2", { "data-key": "History" }, "History ", Object.keys(SPANS).map((name) => button(`Last ${name}`, name === span(), { span: name })));
  if (error || !data) return [head, note(error ?? "Loading\u2026")];
  if (data.points.length === 0) return [head, data.notices.map(note), note("No samples yet.")];

  // A short history is stretched, up to twelve times.
  const to = Math.max(Date.now(), data.points.at(-1).at + data.step);
  const from = Math.max(to - SPANS[span()], Math.min(data.points[0].at - data.step, to - SPANS[span()] / 12));
  return [
    head, data.notices.map(note),
    element("div", { class: "charts" }, CHARTS.map((kind) => chart(data, kind, from, to))),
    note(`Each bar is an average over ${stepText(data.step)}, and so are "last" and "peak". Dashed lines are deploys. Requests and errors are those of routes.`),
  ];
}
