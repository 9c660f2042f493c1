// Starts a run and shows its progress. All data is inserted as text, never as markup.

import { bars, curves, ranges } from "./chart.js";

// Each entry has a name, a description, a use case, and whether it is selected by default.
const STRATEGIES = [
  ["none", "no protection: read, think, write", "seeing tickets sold twice", true],
  ["optimistic", "the write checks the row's version", "low contention, where retries are rare", true],
  ["spin", "a mutex that waits by polling", "servers without pub/sub", false],
  ["mutex", "one buyer at a time", "high throughput on one contended lock", true],
  ["fenced", "a mutex whose token the database checks", "safety even if a holder is paused", true],
  ["read-write", "a read lock to check, the write lock to buy", "far more reads than purchases", false],
  ["fair", "one at a time, first come, first served", "buyers who must not be overtaken", true],
  ["semaphore", "eight at a time, and a conditional write", "protecting a database from overload", false],
];
// A phone shows only the first columns.
const COLUMNS = ["sold", "oversold", "lost_updates", "failed", "stock", "requests", "sold_out", "turned_away"];
const HARMFUL = new Set(["oversold", "lost_updates", "failed"]);
// In an incomplete count, these are lower bounds.
const RISING = new Set(["sold", "oversold"]);
// A service that takes longer to reply counts as frozen.
const REPLY_TIMEOUT_MS = 5000;
const RUNNING_PAUSE_MS = 150;
const IDLE_PAUSE_MS = 500;

const at = (id) => document.getElementById(id);
const number = new Intl.NumberFormat("en");
const count = (value) => number.format(value);
const several = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
let latest = null;
// Why the user's last request failed. It is dropped once the run or the connection changes.
let complaint = "";
// The id of the run that the user has asked to stop.
let stopping = null;
// Whether the user has changed the form since their last start. It then keeps what they have entered.
let isEdited = false;
let isOrdering = false;
// The page width that the ResizeObserver last reported.
let width = 0;

function make(tag, content, className) {
  const made = document.createElement(tag);
  if (content !== undefined) made.textContent = content;
  if (className) made.className = className;
  return made;
}

const counted = ({ figures, state }, column) => `${state === "incomplete" && RISING.has(column) ? "≥ " : ""}${count(figures[column])}`;
const short = (value, digits) => String(Number(value.toFixed(digits)));

function time(us) {
  if (us < 1000) return `${Math.round(us)} µs`;
  if (us < 1_000_000) return `${short(us / 1000, us < 100_000 ? 1 : 0)} ms`;
  return `${short(us / 1_000_000, us < 10_000_000 ? 1 : 0)} s`;
}

const seconds = (ms) => `${short(ms / 1000, 1)} s`;
// Unlike `time`, this does not round, so that the ticks of an axis differ.
const tick = (ms) => (ms < 1000 ? `${short(ms, 2)} ms` : `${short(ms / 1000, 2)} s`);
const about = (strategy) => STRATEGIES.find(([name]) => name === strategy)?.[1] ?? "";

function chips() {
  for (const [name, , , chosen] of STRATEGIES) {
    const label = make("label", undefined, `chip colour-${name}`);
    const box = make("input");
    box.type = "checkbox";
    box.name = "strategy";
    box.value = name;
    box.checked = chosen;
    label.append(box, make("span", name));
    at("strategies").append(label);
  }
}

// Shows a card that describes each strategy, until the first sale starts.
function primer(place) {
  if (place.dataset.run === "none yet") return;
  place.dataset.run = "none yet";
  place.replaceChildren(...STRATEGIES.map(([name, says, good]) => {
    const card = make("article", undefined, `ticket blank colour-${name}`);
    const head = make("header");
    head.append(make("h2", name));
    const foot = make("footer");
    foot.append(make("span", `Good for ${good}.`));
    card.append(head, make("p", `${says[0].toUpperCase()}${says.slice(1)}.`), foot);
    return card;
  }));
}

// Shows one card per strategy, reusing the elements between updates.
function tickets(view) {
  const place = at("tickets");
  // Split many cards into two even rows.
  place.dataset.many = view.laps.length === 0 || view.laps.length > 5 ? "yes" : "no";
  if (view.laps.length === 0) return primer(place);
  if (place.dataset.run !== view.id || place.children.length !== view.laps.length) {
    place.dataset.run = view.id;
    place.replaceChildren(...view.laps.map((lap) => {
      const card = make("article", undefined, `ticket colour-${lap.figures.strategy}`);
      const head = make("header");
      head.append(make("h2", lap.figures.strategy), make("span", "", "say"));
      const big = make("p", undefined, "big");
      big.append(make("b", ""), make("small", ""));
      const foot = make("footer");
      foot.append(make("span", "", "verdict"), make("span", "", "pace"));
      card.append(head, make("p", about(lap.figures.strategy), "say"), big, make("div", undefined, "chart"), foot);
      return card;
    }));
  }
  view.laps.forEach((lap, index) => {
    const card = place.children[index];
    const { figures, state } = lap;
    // Drawing forces a slow layout, so skip unchanged cards.
    const drawn = JSON.stringify([state, figures, width]);
    if (card.dataset.drawn === drawn) return;
    card.dataset.drawn = drawn;
    card.dataset.state = state;
    card.dataset.harm = figures.oversold > 0 || figures.lost_updates > 0 ? "yes" : "no";
    card.querySelector("header .say").textContent = { waiting: "pending", running: "selling", done: time(figures.seconds * 1_000_000), stopped: "stopped", incomplete: "count incomplete", skipped: "skipped" }[state];
    card.querySelector(".big b").textContent = counted(lap, "sold");
    card.querySelector(".big small").textContent = `of ${several(figures.stock, "ticket")}`;
    bar(card.querySelector(".chart"), figures);
    const verdict = card.querySelector(".verdict");
    const [says, kind] = judge(figures, state);
    verdict.textContent = says;
    verdict.className = `verdict ${kind}`;
    card.querySelector(".pace").textContent = figures.answered ? `${count(Math.round(figures.per_second))}/s` : "";
  });
}

function judge(figures, state) {
  if (figures.oversold > 0) return [`${count(figures.oversold)} oversold`, "harm"];
  if (figures.lost_updates > 0) return [several(figures.lost_updates, "lost update"), "harm"];
  if (figures.failed > 0) return [`${count(figures.failed)} failed`, "harm"];
  if (figures.turned_away > 0) return [`${count(figures.turned_away)} turned away`, ""];
  if (state !== "done") return [state === "running" || state === "stopped" ? `${count(figures.left)} left` : "", ""];
  return [figures.left === 0 ? "each sold once" : `none sold twice, ${count(figures.left)} left`, "good"];
}

function bar(place, figures) {
  bars(place, [{
    label: "", value: figures.sold, mark: figures.stock, text: "", colour: figures.strategy,
  }], `${figures.strategy}: ${figures.sold} sold of ${figures.stock}`, { round: false });
}

function charts(view) {
  const begun = view.laps.filter((lap) => lap.figures.answered > 0);
  at("charts").hidden = begun.length === 0;
  if (begun.length === 0) return;
  at("legend").replaceChildren(...begun.map(({ figures }) => make("span", figures.strategy, `colour-${figures.strategy}`)));
  curves(at("chart-sold"), begun.map((lap) => ({
    label: lap.figures.strategy,
    colour: lap.figures.strategy,
    points: [[0, 0], ...lap.curve.map((point) => [point.ms, point.sold])],
  })), { mark: view.order.stock, sayX: tick, sayY: count, label: "Tickets sold over time" });
  bars(at("chart-rate"), begun.map(({ figures }) => ({
    label: figures.strategy, colour: figures.strategy, value: figures.per_second, text: `${count(Math.round(figures.per_second))}/s`,
  })), "Responses per second");
  ranges(at("chart-wait"), begun.map(({ figures }) => {
    const { p50, p90, p99, max } = figures.wait;
    return {
      label: figures.strategy, colour: figures.strategy, steps: [p50, p90, p99, max],
      text: `half within ${time(p50)}, 90 % within ${time(p90)}, 99 % within ${time(p99)}, all within ${time(max)}`,
    };
  }), { say: time, label: "Response time" });
}

function table(view) {
  at("figures").hidden = view.laps.length === 0;
  at("rows").replaceChildren(...view.laps.map((lap) => {
    const { figures } = lap;
    const row = make("tr", undefined, `colour-${figures.strategy}`);
    row.dataset.strategy = figures.strategy;
    const head = make("th", figures.strategy);
    head.scope = "row";
    row.append(head);
    for (const column of COLUMNS) {
      const cell = make("td", counted(lap, column), HARMFUL.has(column) && figures[column] > 0 ? "harm" : "");
      cell.dataset.column = column;
      row.append(cell);
    }
    const { p50, p99, max } = figures.wait;
    const measured = [count(Math.round(figures.per_second)), time(p50), time(p99), time(max)];
    row.append(...measured.map((says) => make("td", max > 0 ? says : "–")));
    return row;
  }));
}

// The panel keeps all its lines throughout a run, even between two sales, so that the page below it stays still.
function counter(view) {
  const { strategy, lock, engine, serving = 0, served = [], waiting = 0, next = [] } = view.counter ?? {};
  at("counter").hidden = view.state !== "running";
  at("counter").className = `panel counter ${strategy ? `colour-${strategy}` : ""}`;
  at("lock").textContent = lock ?? (strategy ? `${strategy}: no lock` : "–");
  at("serving").textContent = count(serving);
  at("served").replaceChildren(...served.map((one) => make("li", one.buyer)));
  if (engine?.holders && serving === 0) at("served").append(make("li", "held by another process, or being handed off", "elsewhere"));
  const pairs = {
    token: served[0]?.token || engine?.token,
    kind: engine?.kind,
    "lease left": engine?.time_left_ms && seconds(engine.time_left_ms),
    "queued on the server": engine && count(engine.waiting),
  };
  at("hold").replaceChildren(...Object.entries(pairs).map(([name, value]) => {
    const pair = make("div");
    pair.append(make("dt", name), make("dd", value ?? "–"));
    return pair;
  }));
  at("waiting").textContent = count(waiting);
  at("queue").replaceChildren(...next.map((buyer) => make("li", buyer)));
}

// Fills the form with the order of a run that this page has not started, as after a reload or in a second tab.
function form({ order }) {
  if (!order || isEdited) return;
  for (const id of ["stock", "requests", "concurrency"]) at(id).value = order[id];
  for (const box of document.querySelectorAll("input[name=strategy]")) box.checked = order.strategies.includes(box.value);
}

// Only one of the two buttons can be used. The other passes the focus to the status, where a second Enter undoes nothing.
function buttons(isRunning) {
  if (document.activeElement === at(isRunning ? "start" : "stop")) at("state").focus({ preventScroll: true });
  at("start").disabled = isRunning;
  at("stop").hidden = !isRunning;
}

function state(view) {
  const done = view.laps.filter((lap) => !["waiting", "running"].includes(lap.state)).length;
  const says = {
    idle: "No sale yet.",
    running: stopping === view.id ? "Stopping…" : `Sale ${Math.min(done + 1, view.laps.length)} of ${view.laps.length}.`,
    done: "All sales have finished.",
    stopped: "Stopped before the end.",
    failed: "The run failed.",
  };
  const said = view.state === "running" && view.outage ? `${says.running} Held up: ${view.outage}.` : says[view.state];
  // A screen reader would announce the same text again.
  if (at("state").textContent !== said) at("state").textContent = said;
  const { order } = view;
  const limit = view.short_of_files ? " The limit on open files (ulimit -n) allows no more." : "";
  at("ordered").textContent = order ? `${several(order.requests, "request")} for ${several(order.stock, "ticket")} in each sale, ${count(order.concurrency)} at once.${limit}` : "";
  buttons(view.state === "running");
  const causes = view.laps.flatMap(({ figures }) => Object.entries(figures.failures).map(([cause, failed]) => `${figures.strategy}: ${count(failed)} failed. ${cause}.`));
  at("failures").textContent = causes.join("\n");
  at("failures").hidden = causes.length === 0;
  at("engine").textContent = `locks: ${view.engine}`;
  for (const box of document.querySelectorAll("input[name=strategy]")) {
    box.disabled = view.unsupported.includes(box.value);
    box.checked &&= !box.disabled;
    box.parentElement.title = box.disabled ? `not supported on a ${view.engine}` : about(box.value);
  }
  at("database").textContent = `stock: ${view.database}`;
}

function show(view) {
  const isSame = document.body.dataset.stale === "no" && ["id", "state", "outage"].every((key) => view[key] === latest[key]);
  if (view.id !== latest?.id) form(view);
  latest = view;
  link(view.outage ? "lost" : "open", view.outage ?? "live");
  document.body.dataset.stale = "no";
  complain(isSame ? complaint : "");
  state(view);
  counter(view);
  tickets(view);
  charts(view);
  table(view);
}

// Shows the complaint, or else the error of the run.
function complain(words) {
  complaint = words;
  const shown = complaint || (latest?.error ?? "");
  // A screen reader would announce the same text again.
  if (at("error").textContent !== shown) at("error").textContent = shown;
  at("error").hidden = !shown;
}

async function ask(path, options) {
  const answer = await fetch(path, options).catch((error) => {
    throw new Error("The service does not answer. Is it running?", { cause: error.name });
  });
  if (!answer.ok) {
    const problem = await answer.json().catch(() => ({}));
    throw new Error([problem.title ?? `Status ${answer.status}`, problem.detail].filter(Boolean).join(": "));
  }
  return answer;
}

async function order(event) {
  event.preventDefault();
  if (isOrdering) return;
  complain("");
  const strategies = [...document.querySelectorAll("input[name=strategy]:checked")].map((box) => box.value);
  if (strategies.length === 0) return complain("Choose at least one strategy.");
  isOrdering = true;
  try {
    const body = JSON.stringify({
      stock: at("stock").valueAsNumber,
      requests: at("requests").valueAsNumber,
      concurrency: at("concurrency").valueAsNumber,
      strategies,
    });
    await ask("/api/v1/runs", { method: "POST", headers: { "content-type": "application/json" }, body });
    isEdited = false;
    buttons(true);
  } catch (error) {
    // The page cannot tell when a cause on another instance ends.
    complain(error.cause ? error.message : `Not started at ${new Date().toLocaleTimeString()}. ${error.message}`);
  }
  isOrdering = false;
}

async function stop() {
  const { id } = latest;
  try {
    await ask("/api/v1/runs/current", { method: "DELETE" });
    stopping = id;
  } catch (error) {
    complain(error.message);
  }
}

function link(stands, says) {
  at("link").dataset.state = stands;
  at("link").textContent = says;
}

// The service is gone or frozen, so the page shows only what it last knew, and cannot stop a run.
function lose(says) {
  link("lost", says);
  document.body.dataset.stale = "yes";
  if (latest?.state !== "running") return;
  at("state").textContent = "The service does not answer, so the run may have ended.";
  buttons(false);
}

async function poll() {
  try {
    const answer = await ask("/api/v1/runs/current", { signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) });
    show(await answer.json());
  } catch (error) {
    lose(error.cause === "TypeError" ? "not connected" : "stale");
  }
  // A hidden tab gets no frames, and so does not poll.
  const isRunning = latest?.state === "running" && document.body.dataset.stale === "no";
  setTimeout(() => requestAnimationFrame(poll), isRunning ? RUNNING_PAUSE_MS : IDLE_PAUSE_MS);
}

chips();
poll();
at("order").addEventListener("submit", order);
at("order").addEventListener("input", () => { isEdited = true; });
at("stop").addEventListener("click", stop);
new ResizeObserver(() => {
  if (document.body.clientWidth !== width && latest) {
    width = document.body.clientWidth;
    tickets(latest);
    charts(latest);
  }
}).observe(document.body);
