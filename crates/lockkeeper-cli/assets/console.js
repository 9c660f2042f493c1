// The console's page: shows the locks and sends force-unlock requests. Data is always inserted as text, never as HTML.

const MAX_ENTRIES = 12;
const EXPIRY_WARNING_MS = 5000;
// The highest rank comes first. Locks of equal rank stay in the console's order, which is by name.
const RANKS = {
  name: () => 0,
  age: (lock) => lock.holders.reduce((oldest, one) => Math.max(oldest, one.held_ms ?? -1), -1),
  waiters: (lock) => lock.waiters?.length ?? 0,
};

const at = (id) => document.getElementById(id);
const count = (value) => new Intl.NumberFormat("en").format(value);
const cards = new Map();
const longest = new Map();
const hidden = new Set();
const colours = new Map();
let session = null;
let latest = null;
let events = null;
let lockToUnlock = null;

function make(tag, content, className) {
  const made = document.createElement(tag);
  if (content !== undefined) made.textContent = content;
  if (className) made.className = className;
  return made;
}

// Resolve against the origin, because the page's own URL may contain credentials.
const address = (path) => new URL(path, location.origin).href;

// Escapes invisible characters, which could make two names look equal. The program escapes the same set for terminals.
const visible = (text) => text.replace(/[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);
const seconds = (ms) => (ms < 10_000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.round(ms / 1000)} s`);

function time(ms) {
  if (ms < 120_000) return seconds(ms);
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.round(ms / 3_600_000)} h`;
  if (ms < 63_072_000_000) return `${Math.round(ms / 86_400_000)} days`;
  return `${count(Math.round(ms / 31_536_000_000))} years`;
}

const paint = (element, kind) => element.style.setProperty("--colour", `var(--${colours.get(kind)})`);

// Shows a filter chip for each kind of object in the list.
function chips(locks) {
  const counts = new Map();
  for (const { kind } of locks) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  for (const kind of hidden) if (!counts.has(kind)) counts.set(kind, 0);
  const container = at("kinds");
  const shown = [...counts.keys()].sort().join();
  if (container.dataset.shown !== shown) {
    container.dataset.shown = shown;
    container.replaceChildren(...[...counts.keys()].sort().map((kind) => {
      const label = make("label", undefined, "chip");
      paint(label, kind);
      const box = make("input");
      box.type = "checkbox";
      box.value = kind;
      box.checked = !hidden.has(kind);
      box.addEventListener("change", () => {
        if (box.checked) hidden.delete(kind); else hidden.add(kind);
        if (latest) show(latest);
      });
      const text = make("span", kind);
      text.append(make("small", ""));
      label.append(box, text);
      return label;
    }));
  }
  for (const box of container.querySelectorAll("input")) box.nextElementSibling.querySelector("small").textContent = count(counts.get(box.value) ?? 0);
}

const who = ({ process, address, owner }) => visible(process ? `${process.program} on ${process.host} (pid ${process.pid})` : address ?? owner.replace(/:write$/, ""));
const connection = ({ connected, session }) => session ?? (connected === null ? "connection unknown" : connected ? "connected" : "not connected");

function details(one) {
  const line = make("span", undefined, "details");
  const state = make("span", connection(one));
  state.dataset.connected = one.connected;
  line.append(state);
  if (one.held_ms !== null) line.append(make("span", `held for ${time(one.held_ms)}`));
  line.append(make("span", `owner=${one.owner_hash}`));
  return line;
}

// Keeps the dialog's holders up to date, because a holder may reconnect while the operator types the reason.
function showHoldersToUnlock() {
  const current = document.body.dataset.stale === "yes" ? [] : cards.get(lockToUnlock.name)?.lock.holders ?? [];
  const state = (one) => connection(current.find(({ owner }) => owner === one.owner) ?? { connected: null });
  at("unlock-holders").textContent = list(lockToUnlock.holders.map((one) => `${who(one)}: ${state(one)}`)) || "nobody (in cooldown)";
}

function holder(lock, one) {
  const line = make("li");
  const owner = make("span", who(one), one.process ? "owner" : "owner name");
  if (one.candidate) owner.append(make("small", `as ${visible(one.candidate)}`));
  if (one.mode) owner.append(make("small", `${one.mode}s`));
  if (one.holds !== 1) owner.append(make("small", `${count(one.holds)} holds`));
  line.append(owner);
  if (one.ttl_ms === null) {
    // Without an expiry or a session, the lock stays held even if its holder has crashed.
    line.append(one.session ? make("span", "expires with its session", "left") : make("span", "no expiry", "left soon"), details(one));
    return line;
  }
  line.append(make("span", `${time(one.ttl_ms)} left`, one.ttl_ms < EXPIRY_WARNING_MS ? "left soon" : "left"));
  // The lease is unknown, so the longest remaining time seen for this holder serves as the maximum.
  const key = `${lock.name}\n${one.owner}`;
  longest.set(key, Math.max(longest.get(key) ?? 0, one.ttl_ms));
  const bar = make("progress");
  bar.max = Math.max(1, longest.get(key));
  bar.value = one.ttl_ms;
  bar.setAttribute("aria-label", "time left");
  line.append(details(one), bar);
  return line;
}

function list(words) {
  const more = words.length - MAX_ENTRIES;
  return words.slice(0, MAX_ENTRIES).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
}

function some(tag, parts, className) {
  const container = make(tag, undefined, className);
  container.append(...parts.slice(0, MAX_ENTRIES));
  if (parts.length > MAX_ENTRIES) container.append(make("li", `and ${count(parts.length - MAX_ENTRIES)} more`, "more"));
  return container;
}

function facts(lock) {
  const pairs = [];
  if (lock.state !== "held") pairs.push(["state", lock.state]);
  for (const [name, value] of Object.entries(lock.counts ?? {})) pairs.push([name, count(value)]);
  if (lock.cooldown_ms !== undefined) pairs.push(["cooldown left", time(lock.cooldown_ms)]);
  if (lock.layout === "plain") pairs.push(["layout", "plain"]);
  if (lock.token !== null) pairs.push(["token", String(lock.token)]);
  const container = make("dl", undefined, "pairs");
  container.append(...pairs.map(([name, value]) => {
    const pair = make("div");
    pair.append(make("dt", name), make("dd", value));
    return pair;
  }));
  return container;
}

// Updates the card of a lock. Cards are reused across updates, so that the keyboard focus is kept.
function card(lock) {
  let kept = cards.get(lock.name);
  if (!kept) {
    const element = make("li");
    const head = make("header");
    const body = make("div");
    const foot = make("footer");
    const button = make("button", "Force unlock…");
    button.type = "button";
    button.addEventListener("click", () => openUnlockDialog(kept.lock));
    head.append(make("h2", visible(lock.name), "name"), make("span", "", "kind"));
    foot.append(make("div"), button);
    element.append(head, body, foot);
    kept = { element, kindOf: head.lastChild, body, foot, button };
    cards.set(lock.name, kept);
    element.className = "fresh";
    // Otherwise the animation would play again whenever the card moves.
    element.addEventListener("animationend", () => element.classList.remove("fresh"));
  }
  const fresh = kept.element.classList.contains("fresh") ? " fresh" : "";
  kept.lock = lock;
  kept.element.className = `lock-card${fresh}`;
  paint(kept.element, lock.kind);
  kept.element.dataset.name = lock.name;
  kept.kindOf.textContent = lock.kind;
  const parts = [];
  if (lock.holders.length > 0) parts.push(some("ul", lock.holders.map((one) => holder(lock, one)), "holders"));
  const waiters = lock.waiters ?? [];
  if (waiters.length > 0) {
    const line = some("ol", waiters.map((one) => make("li", visible(one.owner), "name")), "waiters");
    line.dataset.order = lock.waiters_ordered ? "yes" : "no";
    parts.push(make("h3", `${count(waiters.length)} ${lock.waiters_heading}`), line);
  }
  kept.body.replaceChildren(...parts);
  kept.foot.firstChild.replaceChildren(facts(lock));
  kept.button.hidden = !lock.can_unlock;
  return kept.element;
}

function show(view) {
  showError("error", view.error ?? "");
  // After an error the last known locks stay visible, but are marked as stale.
  document.body.dataset.stale = view.error ? "yes" : "no";
  if (view.locks === null) {
    // An unreachable server must not look like a server without locks.
    at("count").textContent = "Unknown: the lock server is not responding.";
    latest = null;
    at("locks").replaceChildren();
    at("empty").hidden = true;
    return;
  }
  latest = view;
  for (const { kind, colour } of view.locks) colours.set(kind, colour);
  chips(view.locks);
  const rank = RANKS[at("filter").elements.order.value];
  const shown = view.locks.filter((lock) => !hidden.has(lock.kind)).sort((one, other) => rank(other) - rank(one));
  const names = new Set(view.locks.map((lock) => lock.name));
  for (const name of cards.keys()) if (!names.has(name)) cards.delete(name);
  for (const key of longest.keys()) if (!names.has(key.slice(0, key.lastIndexOf("\n")))) longest.delete(key);
  const container = at("locks");
  const elements = shown.map(card);
  if (at("dialog").open) showHoldersToUnlock();
  // Move only the cards whose position changed.
  elements.forEach((element, index) => {
    if (container.children[index] !== element) container.insertBefore(element, container.children[index] ?? null);
  });
  while (container.children.length > elements.length) container.lastChild.remove();
  at("empty").hidden = view.locks.length > 0;
  const held = view.locks.filter((lock) => lock.state === "held").length;
  const all = view.more ? `the first ${count(view.locks.length)} found` : `${count(view.locks.length)} in total`;
  at("count").textContent = `${all}, ${count(held)} held${view.error ? ", when they were last seen" : ""}`;
}

function showError(id, words) {
  at(id).textContent = words;
  at(id).hidden = !words;
}

async function call(path, options) {
  const answer = await fetch(address(path), options).catch(() => {
    throw new Error("The console is not responding. Is it running?");
  });
  const body = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Error([body.title ?? `Status ${answer.status}`, body.detail].filter(Boolean).join(": "));
  return body;
}

// Opens the force-unlock dialog.
function openUnlockDialog(lock) {
  lockToUnlock = lock;
  at("unlock-what").textContent = lock.holders.length > 1 ? "Force-unlock all holders of" : "Force-unlock";
  at("unlock-name").textContent = visible(lock.name);
  showHoldersToUnlock();
  at("unlock").reset();
  showError("unlock-error", "");
  at("dialog").showModal();
  at("reason").focus();
}

async function forceUnlock(event) {
  event.preventDefault();
  showError("unlock-error", "");
  at("unlock-go").disabled = true;
  try {
    await call("/api/unlock", {
      method: "POST",
      headers: { "content-type": "application/json", "x-lockkeeper-page": session.page },
      body: JSON.stringify({
        name: lockToUnlock.name,
        kind: lockToUnlock.kind,
        holders: lockToUnlock.holders.map((one) => one.owner),
        reason: at("reason").value,
        token: at("token").value,
        confirmed: at("confirmed").checked,
      }),
    });
    at("dialog").close();
  } catch (error) {
    showError("unlock-error", error.message);
  } finally {
    at("unlock-go").disabled = false;
  }
}

function listen(pattern) {
  events?.close();
  const link = (state, label) => {
    at("link").dataset.state = state;
    at("link").textContent = label;
  };
  link("waiting", "connecting");
  events = new EventSource(address(`/api/locks/events?pattern=${encodeURIComponent(pattern)}`));
  events.addEventListener("open", () => link("open", "live"));
  events.addEventListener("error", () => {
    link("lost", "not connected");
    // The browser does not retry a refused event stream, and hides the reason. A plain request returns it.
    if (events.readyState === EventSource.CLOSED) call(`/api/locks?pattern=${encodeURIComponent(pattern)}`).catch((error) => showError("error", error.message));
  });
  events.addEventListener("locks", (event) => show(JSON.parse(event.data)));
}

async function start() {
  try {
    session = await call("/api/session");
  } catch (error) {
    return showError("error", error.message);
  }
  at("server").textContent = session.server;
  at("mode").textContent = session.read_only ? "read only" : "";
  at("pattern").value = session.pattern;
  listen(session.pattern);
}

at("filter").addEventListener("submit", (event) => {
  event.preventDefault();
  listen(at("pattern").value.trim() || "*");
});
at("order").addEventListener("change", () => latest && show(latest));
at("unlock").addEventListener("submit", forceUnlock);
at("unlock-cancel").addEventListener("click", () => at("dialog").close());
start();
