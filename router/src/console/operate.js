// What an operator with an admin key may do here. The key is in this page's memory alone: whoever closes or reloads it has to bring it again.

import { ask, isAway } from "./ask.js";
import { count, make } from "./dom.js";

let key = null;
let endpoints = [];
const rows = new Map();

async function post(path, by = key) {
  const answer = await ask(path, { method: "POST", headers: { authorization: `Bearer ${by}` } });
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

// What can be pressed or typed in is made once, and does not vanish with the next answer.
export function showOperate(root, state) {
  endpoints = state.endpoints;
  for (const alert of root.querySelectorAll("[role=alert]")) if (isAway(alert.textContent)) alert.textContent = "";
  if (!state.takes_keys) {
    key = null;
    root.replaceChildren(make("p", { class: "faint" }, "Read-only: this router has no admin keys. ", make("code", {}, "weft admin-key NAME"), " creates one, and shows how to configure it."));
  } else if (key === null) {
    if (!root.querySelector("form")) root.replaceChildren(asking(root));
  } else {
    showRows(root.querySelector("tbody"));
  }
}

function asking(root) {
  const input = make("input", { type: "password", autocomplete: "off", required: true, size: 40 });
  const failed = make("p", { class: "bad", role: "alert" });
  const enter = async (event) => {
    event.preventDefault();
    const brought = input.value.trim();
    try {
      const { operator } = await post("console/operator", brought);
      key = brought;
      root.replaceChildren(...operating(operator, root));
      showRows(root.querySelector("tbody"));
    } catch (error) {
      failed.textContent = error.message;
    }
  };
  const overheard = window.isSecureContext ? ""
    : make("p", { class: "bad" }, "This page was loaded over plain HTTP, so others on the network can read the key. Use an SSH tunnel or kubectl port-forward.");
  return make("form", { onsubmit: enter }, make("p", { class: "says" }, "Read-only until you enter an admin key."),
    make("label", {}, "admin key ", input), " ", make("button", {}, "enter"), overheard, failed);
}

function operating(operator, root) {
  rows.clear();
  const leave = () => {
    key = null;
    root.replaceChildren(asking(root));
    root.querySelector("input").focus();
  };
  const heads = ["engine", "in flight", "waiting", "gets requests", "action"].map((text) => make("th", { scope: "col" }, text));
  return [
    make("p", { class: "says" }, "Signed in as ", make("b", {}, operator), ". A paused engine finishes its requests, but gets no new ones from this router until it is resumed or the router restarts. Other routers have their own consoles."),
    make("div", { class: "scrolls", tabindex: 0, role: "group", "aria-label": "engines" },
      make("table", {}, make("thead", {}, make("tr", {}, ...heads)), make("tbody"))),
    make("p", { class: "bad", role: "alert" }),
    make("p", { class: "faint" }, "To drain nodes, and to pin or clear blocks, use ", make("code", {}, "weft drain"), ", ", make("code", {}, "weft pin"), " and ", make("code", {}, "weft clear"),
      " with an operator's certificate. ", make("button", { type: "button", onclick: leave }, "forget the key")),
  ];
}

function showRows(body) {
  for (const [name, { row }] of rows) {
    if (endpoints.some((endpoint) => endpoint.name === name)) continue;
    row.remove();
    rows.delete(name);
  }
  for (const endpoint of endpoints) {
    if (!rows.has(endpoint.name)) {
      rows.set(endpoint.name, rowOf(endpoint.name));
      body.append(rows.get(endpoint.name).row);
    }
    rows.get(endpoint.name).show(endpoint);
  }
}

function rowOf(name) {
  const cells = [make("td"), make("td"), make("td")];
  const button = make("button", { type: "button" });
  const show = ({ state, learnt }) => {
    const paused = state === "paused";
    const texts = [count(learnt?.in_flight ?? 0), count(learnt?.waiting ?? 0), ["paused", "out", "asleep", "unheard", "unready", "replaced"].includes(state) ? `no, ${state}` : "yes"];
    cells.forEach((cell, at) => (cell.textContent = texts[at]));
    button.textContent = paused ? "resume" : "pause";
    button.setAttribute("aria-label", `${button.textContent} ${name}`);
  };
  button.addEventListener("click", async () => {
    const undone = row.closest("section").querySelector("[role=alert]");
    const verb = button.textContent;
    try {
      const { paused } = await post(`endpoints/${encodeURIComponent(name)}/${verb}`);
      show({ ...endpoints.find((endpoint) => endpoint.name === name), state: paused ? "paused" : "healthy" });
      undone.textContent = "";
    } catch (error) {
      undone.textContent = `${name} was not ${verb}d: ${error.message}`;
    }
  });
  const row = make("tr", { "data-operate": name }, make("td", {}, name), ...cells, make("td", {}, button));
  return { row, show };
}
