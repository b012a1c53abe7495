// The report. Its query is in the page's address, so that a link shows the same one.

import { ask } from "./ask.js";
import { curve } from "./curve.js";
import { bar, count, make, percent, short, table, time } from "./dom.js";

const COLOURS = { device: "device", cache: "device", memory: "tiers", drive: "tiers", peer: "tiers", bucket: "tiers", computed: "wait", unknown: "computed", new: "wait" };
const at = (id) => document.getElementById(id);
const cents = (number) => number?.toFixed(2).replace("-0.00", "0.00");
const section = (id, kind, title, ...children) => make("section", { id, class: kind }, make("h2", {}, title), ...children);
const scrolls = (name, ...of) => make("div", { class: "scrolls", tabindex: "0", role: "group", "aria-label": name }, table(...of));
// Only for weft's own sentences, which have settings in backticks.
const withCode = (text) => text.split("`").map((part, number) => (number % 2 ? make("code", {}, part) : part));

function parts(all) {
  const rows = all.filter(({ tokens }) => tokens > 0).flatMap(({ name, says, tokens, share }) => [
    make("span", {}, says), bar([[COLOURS[name] ?? "lost", share]], 1, percent(share, 1)),
    make("span", { class: "number faint" }, short(tokens)), make("b", { class: "number" }, percent(share, 1))]);
  return make("div", { class: "parts" }, ...rows);
}

function actions(all) {
  if (all.length === 0) return make("p", { class: "faint" }, "No change was found that would save 1 % of the computed tokens.");
  return make("ol", {}, ...all.map(({ says, fix, gain }, number) =>
    make("li", { class: "card" }, make("h3", {}, `${number + 1}. ${says}`), make("p", {}, ...withCode(`${fix}.`)), make("p", { class: "faint" }, gain))));
}

function curves(one) {
  return ["memory", "drives"].map((tier) => {
    const dashed = one[tier].some((point) => point.drive_rate > 0) ? " Dashed: without reading a drive." : "";
    return section(undefined, "card", `Hits of ${one.model} by ${tier} a host`, curve(one[tier]),
      make("p", { class: "faint" }, `From ${time(one.observed_seconds)} of traffic.${dashed}`));
  });
}

function groups([label, all]) {
  const rows = all.map(({ name, requests, prompt_tokens: tokens, hit_rate: hits, reasons, saved }) => {
    const query = new URLSearchParams(location.search);
    query.set(label, name);
    const lost = reasons.filter((reason) => reason.name !== "new").reduce((sum, reason) => sum + reason.tokens, 0);
    return { cells: [make("a", { href: `?${query}` }, name), count(requests), short(tokens), percent(hits, 1), short(saved.tokens), cents(saved.gpu_hours), cents(saved.money), short(lost)] };
  });
  const heads = [label, "#requests", "#prompt tokens", "#hits", "#saved tokens", "#GPU-hours", "#money", "#computed again"];
  return section(`by-${label}`, "wide", `By ${label}`, scrolls(`by ${label}`, heads, rows));
}

function sections(report) {
  const breaks = report.breaks.map((one) => ({ cells: [one.application, one.tenant, one.says, one.place, count(one.requests), short(one.tokens)] }));
  return [
    section("sources", "card", "Where the prompt tokens came from", parts(report.total.sources)),
    section("reasons", "card", "Why the rest was computed", parts(report.total.reasons)),
    section("actions", "wide", "What would save most", actions(report.actions)),
    ...report.curves.flatMap(curves),
    ...(breaks.length > 0 ? [section("breaks", "wide", "Clients that change their own prefix", scrolls("changes", ["application", "tenant", "what", "where", "#requests", "#tokens"], breaks))] : []),
    ...Object.entries(report.by).map(groups),
  ];
}

async function refresh() {
  const query = new URLSearchParams(location.search);
  for (const input of at("query").querySelectorAll("input")) input.value = query.get(input.name) ?? "";
  try {
    const answer = await ask(`../report?${query}`);
    if (!answer.ok) throw new Error(await answer.text());
    const report = await answer.json();
    const { since, until } = report.span_seconds;
    at("who").textContent = `${count(report.total.requests)} requests in ${time(since - until)} · routers: ${report.routers} · nodes: ${report.nodes}`;
    at("verdict").textContent = report.verdict;
    const notes = report.notes.map((note) => make("div", { class: "wide faint" }, ...withCode(note)));
    at("report").replaceChildren(...notes, ...(report.total.requests > 0 ? sections(report) : []));
  } catch (error) {
    at("verdict").replaceChildren(make("span", { class: "bad" }, error.message));
  }
}

at("query").addEventListener("submit", (event) => {
  event.preventDefault();
  location.assign(`?${new URLSearchParams([...new FormData(event.target)].filter(([, value]) => value))}`);
});
document.documentElement.dataset.theme = localStorage.getItem("weft.theme") ?? "";
refresh();
