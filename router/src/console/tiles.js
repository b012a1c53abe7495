// What weft saves. Totals are since the router started.

import { isBad } from "./decisions.js";
import { bar, count, make, percent, short, time } from "./dom.js";
import { loom } from "./loom.js";

const PRICE = "weft.price";
const SOURCES = [["device", "on the device"], ["tiers", "from the engine's node"], ["peer", "from other nodes"], ["computed", "computed"], ["wait", "not reported by engines"]];

export function showTiles(root, state) {
  const { sources, saved: savings } = state.prefills;
  const from = Object.fromEntries(sources.map(({ name, tokens }) => [name, tokens]));
  const tokens = [from.device + from.cache, from.memory + from.drive + from.bucket, from.peer, from.computed, from.unknown];
  root.replaceChildren(hero(state, tokens), firstToken(state.recent), saved(savings), requests(state));
}

function hero(state, tokens) {
  const says = SOURCES.filter(([kind], at) => kind !== "wait" || tokens[at] > 0).map(([kind, name], at) =>
    make("li", {}, make("span", { class: `key ${kind}` }), name, " ", make("b", {}, percent(tokens[at], state.prefills.prompt_tokens))));
  return make("div", { class: "card hero" },
    make("div", {}, make("div", { class: "big" }, percent(tokens[0] + tokens[1] + tokens[2], state.prefills.prompt_tokens)),
      make("h3", {}, "of prompt tokens were not computed"), make("ul", { class: "legend" }, ...says)),
    make("div", { class: "woven" }, loom(state.recent.decisions),
      make("p", { class: "faint" }, state.recent.decisions.length > 0 ? "latest requests: each thread is as long as its prompt" : "no requests yet")));
}

function firstToken({ ttft_seconds: ttft, ttft_seconds_without: without }) {
  const rows = ["p50", "p95"].map((level) => {
    const most = Math.max(ttft?.[level] ?? 0, without?.[level] ?? 0);
    const row = (name, kind, seconds) => [make("span", {}, name), bar([[kind, seconds ?? 0]], most, `${name} ${time(seconds)}`), make("span", { class: "number" }, time(seconds))];
    return make("div", {}, make("div", { class: "big" }, time(ttft?.[level]), make("small", {}, level === "p50" ? "median" : "95 of 100")),
      make("div", { class: "against" }, ...row("with", "tiers", ttft?.[level]), ...row("without", "wait", without?.[level])));
  });
  return make("div", { class: "card first" }, make("h3", {}, "Time to first token"), make("div", { class: "levels" }, ...rows),
    make("p", { class: "faint" }, ttft ? `of the last ${count(ttft.count)} streamed answers; the time without weft's tiers is estimated` : "no streamed answers yet"));
}

function saved({ tokens, gpu_hours: hours }) {
  const seconds = Math.max(0, 3600 * hours);
  const money = make("b");
  const show = () => (money.textContent = worth(seconds) ?? "–");
  // The price is the reader's; the page remembers it in this browser.
  const input = make("input", { type: "number", min: "0", step: "0.1", placeholder: "2.50", value: localStorage.getItem(PRICE) ?? "",
    oninput: () => { localStorage.setItem(PRICE, input.value); show(); } });
  show();
  return make("div", { class: "card" }, make("h3", {}, "GPU time saved"), make("div", { class: "big" }, time(seconds)),
    make("p", {}, `${short(tokens)} tokens were loaded instead of computed`),
    make("p", { class: "price" }, make("label", {}, "at ", input, " an hour"), " that is ", money));
}

// What engine time costs, at the price that the reader gave.
export function worth(seconds) {
  const price = Number(localStorage.getItem(PRICE));
  return price > 0 ? ((seconds / 3600) * price).toLocaleString("en", { minimumFractionDigits: 2, maximumFractionDigits: 2 }) : null;
}

function requests(state) {
  const ended = Object.entries(state.requests).filter(([, number]) => number > 0);
  const rows = ended.map(([outcome, number]) => make("li", { class: isBad(outcome) ? "bad" : undefined }, make("b", {}, count(number)), ` ${outcome.replace("_", " ")}`));
  return make("div", { class: "card" }, make("h3", {}, "Requests in flight"), make("div", { class: "big" }, count(state.in_flight)),
    rows.length > 0 ? make("ul", {}, ...rows) : make("p", { class: "faint" }, "none finished yet"));
}
