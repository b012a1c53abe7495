// Router, nodes with their tiers and engines, metadata members, and what goes between them.

import { bar, bytes, count, make, short, svg, time } from "./dom.js";

// Longer than an election takes.
const OLD_SECONDS = 5;

// What is wrong with what metadata tells, if anything is.
export function silence(fabric) {
  const age = fabric?.follower.age_seconds ?? 0;
  if (age < OLD_SECONDS) return undefined;
  return `${fabric.members.some(({ state }) => state === "leader") ? "" : "no metadata leader, "}index ${time(age)} old`;
}

export function showTopology(root, state) {
  const fabric = state.fabric;
  const nodes = fabric?.nodes ?? [];
  const nodeOf = (name) => fabric?.endpoints[name]?.node ?? null;
  const flows = between(state.loads, nodeOf);
  const cards = nodes.map((node) => {
    const endpoints = state.endpoints.filter(({ name }) => nodeOf(name) === node.id);
    return nodeCard(node, endpoints, fabric, flows.filter(({ to }) => to === node.id));
  });
  const homeless = state.endpoints.filter(({ name }) => !nodes.some((node) => node.id === nodeOf(name)));
  for (const id of new Set(homeless.map(({ name }) => nodeOf(name)))) {
    // Unless it is one of those left out.
    const isGone = id !== null && fabric.nodes_left_out === 0;
    cards.push(make("div", { class: isGone ? "card gone" : "card" }, make("h3", {}, isGone ? `${id}: gone` : id ?? "engines without a node"),
      engines(homeless.filter(({ name }) => nodeOf(name) === id), fabric)));
  }
  const left = (fabric?.nodes_left_out ?? 0) + state.endpoints_left_out;
  if (left > 0) cards.push(make("p", { class: "faint" }, `and ${count(left)} more`));
  const router = make("div", { class: "card", id: "router" }, make("h3", {}, state.name),
    make("div", {}, "router, ", make("b", {}, count(state.in_flight)), " in flight"),
    fabric ? make("div", { class: silence(fabric) ? "bad" : "faint" }, `index of ${short(fabric.follower.blocks)} blocks, ${time(fabric.follower.age_seconds)} old`)
      : make("div", { class: "faint" }, "no metadata: static endpoints"),
    state.ready && make("div", { class: "bad" }, state.ready));
  root.replaceChildren(make("div", {}, router), make("div", {}, ...cards), make("div", {}, ...(fabric?.members ?? []).map(memberCard)));
  root.append(links(root, state, fabric, flows));
}

// Loads by the nodes that they go between: from memory into engines there, or from one node to another.
function between(loads, nodeOf) {
  const flows = new Map();
  for (const { endpoint, from, tokens, waiting } of loads) {
    const to = nodeOf(endpoint);
    const key = `${from ?? to} ${to}`;
    const flow = flows.get(key) ?? { from: from ?? to, to, tokens: 0, waiting: 0 };
    flows.set(key, { ...flow, tokens: flow.tokens + tokens, waiting: flow.waiting + waiting });
  }
  return [...flows.values()].filter(({ to }) => to !== null);
}

function nodeCard(node, endpoints, fabric, flows) {
  const tiers = node.tiers.map((tier) => {
    const room = bytes(tier.capacity_bytes);
    const blocks = tier.blocks === null ? "" : `${short(tier.blocks)} blocks, `;
    const says = tier.bytes === null ? `${blocks}room for ${room}` : `${bytes(tier.bytes)} of ${room}`;
    return make("div", { class: "tier" }, make("span", {}, tier.tier),
      tier.bytes === null ? make("span") : bar([["tiers", tier.bytes]], tier.capacity_bytes, `${tier.tier} tier: ${says}`), make("span", { class: "faint" }, says));
  });
  const moves = flows.map(({ from, tokens, waiting }) =>
    make("li", {}, make("span", { class: `key ${from === node.id ? "tiers" : "peer"}` }), `${short(tokens)} tokens from ${from === node.id ? "here" : from}`,
      waiting > 0 ? make("b", {}, `, ${count(waiting)} loading`) : ""));
  return make("div", { class: "card", "data-node": node.id }, make("h3", {}, node.id), ...tiers,
    make("ul", { class: "moves", title: "Loaded into its engines in the last minute" }, ...moves), engines(endpoints, fabric));
}

function engines(endpoints, fabric) {
  const engine = ({ name, url, state, learnt }) => {
    const blocks = fabric?.endpoints[name]?.blocks;
    return make("div", { class: state === "out" ? "endpoint out" : "endpoint", "data-endpoint": name, title: url },
      make("strong", {}, name), state === "healthy" ? "" : make("span", { class: state === "paused" ? "" : "bad" }, ` ${state}`),
      make("p", { class: "faint" }, learnt ? `${count(learnt.in_flight)} in flight, ${count(learnt.waiting)} waiting` : "nothing sent yet"),
      make("p", { class: "faint" }, [blocks ? `${short(blocks)} blocks` : null,
        learnt ? `${short(learnt.prefill_tokens_per_second)} tokens/s` : null].filter(Boolean).join(", ")),
      ...(learnt ? [make("p", { class: "faint" }, record(learnt.estimate))] : []));
  };
  return make("div", { class: "endpoints" }, ...endpoints.map(engine));
}

function record({ running, batch_limit, kv_capacity_tokens, kv_usage, tpot_seconds }) {
  const batch = `batch ${count(running)}${batch_limit === null ? "" : ` of ${count(batch_limit)}`}`;
  const memory = kv_capacity_tokens === null ? null : `KV ${Math.round(100 * kv_usage)} %`;
  return [batch, memory, `TPOT ${(1e3 * tpot_seconds).toFixed(1)} ms`].filter(Boolean).join(", ");
}

function memberCard(member) {
  if (member.error) {
    return make("div", { class: "card", "data-member": member.addr }, make("h3", {}, `metadata ${member.addr}`),
      make("details", {}, make("summary", { class: "bad" }, "does not answer"), make("p", { class: "card" }, member.error)));
  }
  return make("div", { class: "card", "data-member": member.addr, "data-leads": member.state === "leader" },
    make("h3", {}, `metadata ${member.id}`), make("div", {}, member.state),
    make("div", { class: "faint" }, `term ${member.term}, applied ${count(member.applied)}`));
}

// Requests: router to engines, as wide as what is in flight. KV: node to node, as wide as what was fetched. Facts: nodes to the leader.
function links(root, state, fabric, flows) {
  const picture = svg("svg", { class: "links", "aria-hidden": "true" });
  const frame = root.getBoundingClientRect();
  const edge = (element, side) => {
    const box = element.getBoundingClientRect();
    return { x: (side === "left" ? box.left : box.right) - frame.left, y: box.top + box.height / 2 - frame.top };
  };
  const link = (from, to, attributes, bend = (from.x + to.x) / 2) =>
    picture.append(svg("path", { d: `M${from.x},${from.y}C${bend},${from.y} ${bend},${to.y} ${to.x},${to.y}`, ...attributes }));
  const router = root.querySelector("#router");
  const leader = root.querySelector("[data-leads=true]");
  const cards = [...root.children[1].querySelectorAll(".card")];
  for (const card of cards) {
    const names = [...card.querySelectorAll(".endpoint")].map((element) => element.dataset.endpoint);
    const sent = state.endpoints.filter(({ name }) => names.includes(name)).reduce((sum, { learnt }) => sum + (learnt?.in_flight ?? 0), 0);
    link(edge(router, "right"), edge(card, "left"), { class: sent > 0 ? "busy" : "", "stroke-width": 1.5 + Math.min(8, sent / 2) });
    if (fabric && leader && card.dataset.node) link(edge(card, "right"), edge(leader, "left"), { class: "told" });
  }
  const most = Math.max(1, ...flows.map(({ tokens }) => tokens));
  for (const { from, to, tokens } of flows.filter(({ from, to }) => from !== to)) {
    const [source, target] = [from, to].map((id) => cards.find((card) => card.dataset.node === id));
    if (!source || !target) continue;
    // Beside the cards, and each direction a little apart.
    const down = cards.indexOf(source) < cards.indexOf(target) ? 6 : -6;
    const [start, end] = [edge(source, "right"), edge(target, "right")].map(({ x, y }) => ({ x, y: y + down }));
    link(start, end, { class: "fetched", "stroke-width": 1.5 + 4 * Math.sqrt(tokens / most) }, start.x + 34 + down);
  }
  return picture;
}
