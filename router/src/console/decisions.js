// The last decisions, and one of them with what it was made from.

import { ask } from "./ask.js";
import { bar, count, make, table, time } from "./dom.js";

// Rows that are there at first: whoever goes on by keyboard passes each.
const FIRST = 20;

export const isBad = (outcome) => ["failed", "broken"].includes(outcome);

export function showDecisions(root, { recent: { decisions } }) {
  if (decisions.length === 0) return root.replaceChildren(make("p", { class: "faint" }, "No requests yet."));
  const row = (one, at) => ({
    kind: at < FIRST ? undefined : "later",
    cells: [
      make("button", { type: "button", onclick: () => open(one.request) }, make("code", {}, one.request.slice(0, 8))),
      `${time(one.age_seconds)} ago`,
      make("span", { class: isBad(one.outcome) ? "bad" : undefined }, one.outcome ?? "in flight"),
      one.model,
      one.tenant,
      one.endpoint,
      count(one.prompt_tokens),
      tokens(one),
      time(one.ttft_seconds),
      time(one.expected_seconds),
    ],
  });
  const heads = ["request", "#when", "outcome", "model", "tenant", "endpoint", "#prompt tokens", "not computed", "#first token", "#expected"];
  root.replaceChildren(table(heads, decisions.map(row)));
  if (decisions.length > FIRST) root.append(make("button", { type: "button", class: "more", onclick: () => showAll(root) }, `${count(decisions.length - FIRST)} more`));
}

function showAll(root) {
  root.classList.add("all");
  root.querySelector(".later button").focus();
}

// Where the KV of a prompt came from, or is expected to: [[class, tokens], …], the computed part last.
export function parts({ prompt_tokens, hit_tokens, expected_tokens, loaded_tokens, source }) {
  const known = Math.min(hit_tokens ?? expected_tokens ?? 0, prompt_tokens);
  const loaded = hit_tokens === null ? 0 : loaded_tokens;
  return [["device", known - loaded], [source === "peer" ? "peer" : "tiers", loaded], ["computed", prompt_tokens - known]];
}

function tokens(one) {
  const [[, device], [, loaded]] = parts(one);
  const says = `${count(device + loaded)} of ${count(one.prompt_tokens)} tokens${one.hit_tokens === null ? " expected" : ""}, ${count(loaded)} of them loaded`;
  return bar(parts(one).slice(0, 2), one.prompt_tokens, says);
}

export async function open(request) {
  const dialog = document.getElementById("decision");
  const title = make("header", {}, make("h2", { id: "decision-title" }, "Request ", make("code", {}, request)),
    make("button", { type: "button", onclick: () => dialog.close() }, "close"));
  const says = await explanation(request).catch((error) => [make("p", { class: "bad" }, `No explanation available: ${error.message}`)]);
  dialog.replaceChildren(title, ...says);
  dialog.showModal();
}

async function explanation(request) {
  const answer = await ask(`explain/${encodeURIComponent(request)}`);
  return answer.ok ? explained(await answer.json()) : [make("p", {}, await answer.text())];
}

function explained(one) {
  const happened = one.happened;
  const reused = happened.hit_tokens === null ? "reused tokens not reported" : `${count(happened.hit_tokens)} tokens not computed`;
  const facts = [
    ["prompt", `${count(one.prompt.tokens)} tokens${one.prompt.counted ? "" : ", estimated from its size"}${one.prompt.found_by === "engine" ? "; looked up by the engine's blocks of an earlier request" : ""}`],
    ["index", one.index_age_seconds === null ? "none" : `${time(one.index_age_seconds)} old`],
    ["expected", `${count(one.predicted.hit_tokens)} tokens not computed, first token after ${time(one.predicted.ttft_seconds)}`],
    ...session(one.session),
    ["actual", `${reused}, first token after ${time(happened.ttft_seconds)}, ${happened.outcome ?? "in flight"}`],
  ];
  const list = make("dl", {}, ...facts.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)]));
  const misses = one.missed.length > 0
    ? [make("h3", {}, "Why a part was not reused"), make("ul", {}, ...one.missed.map(({ says }) => make("li", {}, says)))] : [];
  return [list, ...misses, ...one.attempts.flatMap((attempt, at) => candidates(attempt, at))];
}

// What the session did before, and what it waits for.
function session({ paused_seconds, waits }) {
  const facts = [];
  if (paused_seconds !== null) facts.push(["session", `went on after ${time(paused_seconds)}`]);
  if (waits) facts.push(["waits for", `${waits.tool}, for up to ${time(waits.left_seconds)} more: ${waits.node} evicts its ${count(waits.blocks)} blocks later than others`]);
  return facts;
}

function candidates(attempt, at) {
  const all = [{ ...attempt.picked, picked: true }, ...attempt.others];
  const most = Math.max(...all.map(({ terms }) => terms.wait_seconds + terms.fetch_seconds + terms.prefill_seconds));
  const row = ({ endpoint, in_flight, overlap, on_node, peer, terms, picked }) => ({
    kind: picked ? "picked" : undefined,
    cells: [
      picked ? `▸ ${endpoint}` : endpoint,
      count(in_flight),
      count(overlap.device_tokens) + (attempt.guessed.includes(endpoint) ? "?" : ""),
      count(on_node.host_tokens),
      count(on_node.disk_tokens),
      peer ? `${count(overlap.peer_tokens)} (${peer})` : count(overlap.peer_tokens),
      terms.source === "nothing" && overlap.device_tokens > 0 ? "device only" : terms.source,
      bar([["wait", terms.wait_seconds], ["peer", terms.fetch_seconds], ["device", terms.prefill_seconds]], most,
        `wait ${time(terms.wait_seconds)}, fetch ${time(terms.fetch_seconds)}, prefill ${time(terms.prefill_seconds)}`),
      terms.cost_seconds.toFixed(3),
    ],
  });
  const key = [["wait", "wait"], ["peer", "fetch"], ["device", "prefill"]].flatMap(([kind, name]) => [make("span", { class: `key ${kind}` }), name]);
  const heads = ["endpoint", "#in flight", "#on device", "#on its host", "#on its disk", "#at a peer", "source", "seconds", "#cost"];
  const title = at === 0 ? "Cost of each endpoint" : "After that endpoint failed";
  const failed = attempt.failed ? [make("p", { class: "bad" }, `This endpoint failed: ${attempt.failed}`)] : [];
  const guessed = attempt.guessed.length > 0 ? [make("p", { class: "faint" }, "?: estimated from earlier requests, not from the index")] : [];
  const left = attempt.left_out > 0 ? [make("p", { class: "faint" }, `and ${count(attempt.left_out)} more with the same or a higher cost`)] : [];
  return [make("h3", {}, title, ...key), table(heads, all.map(row)), ...guessed, ...left, ...failed];
}
