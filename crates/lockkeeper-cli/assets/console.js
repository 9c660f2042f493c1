// The console's page: shows what the server tells of locks, and asks to free one. All that is shown goes in as text.

const MANY = 12;
const SOON_MS = 5000;

const at = (id) => document.getElementById(id);
const count = (value) => new Intl.NumberFormat("en").format(value);
const cards = new Map();
const longest = new Map();
const hidden = new Set();
let session = null;
let latest = null;
let events = null;
let wanted = null;

function make(tag, content, className) {
  const made = document.createElement(tag);
  if (content !== undefined) made.textContent = content;
  if (className) made.className = className;
  return made;
}

// Addresses by the origin: what stands before the host of the page's own, as a password may, is no part of it.
const address = (path) => new URL(path, location.origin).href;

// Such characters would be invisible, and could hide that two names differ. The program escapes the same ones for a terminal.
const visible = (text) => text.replace(/[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu, (letter) => `\\u{${letter.codePointAt(0).toString(16)}}`);
const seconds = (ms) => (ms < 10_000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.round(ms / 1000)} s`);

function time(ms) {
  if (ms < 120_000) return seconds(ms);
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.round(ms / 3_600_000)} h`;
  if (ms < 63_072_000_000) return `${Math.round(ms / 86_400_000)} days`;
  return `${count(Math.round(ms / 31_536_000_000))} years`;
}

const colour = (kind) => `kind-${kind.replaceAll(" ", "-")}`;

// Kinds: a chip for each that is there.
function chips(locks) {
  const counts = new Map();
  for (const { kind } of locks) counts.set(kind, (counts.get(kind) ?? 0) + 1);
  for (const kind of hidden) if (!counts.has(kind)) counts.set(kind, 0);
  const place = at("kinds");
  const shown = [...counts.keys()].sort().join();
  if (place.dataset.shown !== shown) {
    place.dataset.shown = shown;
    place.replaceChildren(...[...counts.keys()].sort().map((kind) => {
      const label = make("label", undefined, `chip ${colour(kind)}`);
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
  for (const box of place.querySelectorAll("input")) box.nextElementSibling.querySelector("small").textContent = count(counts.get(box.value) ?? 0);
}

function holder(lock, one) {
  const line = make("li");
  const owner = make("span", visible(one.candidate ?? one.owner).replace(/:write$/, ""), "owner name");
  if (one.candidate) owner.append(make("small", visible(one.owner)));
  if (one.mode) owner.append(make("small", `${one.mode}s`));
  if (one.holds !== 1) owner.append(make("small", `${count(one.holds)} holds`));
  line.append(owner);
  if (one.ttl_ms === null) {
    // It will not free itself, whatever became of its holder.
    line.append(make("span", "no end", "left soon"));
    return line;
  }
  line.append(make("span", `${time(one.ttl_ms)} left`, one.ttl_ms < SOON_MS ? "left soon" : "left"));
  // The lease is not told: the longest time that was seen left of this hold is as good.
  const key = `${lock.name}\n${one.owner}`;
  longest.set(key, Math.max(longest.get(key) ?? 0, one.ttl_ms));
  const bar = make("progress");
  bar.max = Math.max(1, longest.get(key));
  bar.value = one.ttl_ms;
  bar.setAttribute("aria-label", "time left");
  line.append(bar);
  return line;
}

function list(words) {
  const more = words.length - MANY;
  return words.slice(0, MANY).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
}

function some(tag, parts, className) {
  const place = make(tag, undefined, className);
  place.append(...parts.slice(0, MANY));
  if (parts.length > MANY) place.append(make("li", `and ${count(parts.length - MANY)} more`, "more"));
  return place;
}

function facts(lock) {
  const pairs = [];
  if (lock.state !== "held") pairs.push(["state", lock.state]);
  for (const [name, value] of Object.entries(lock.counts ?? {})) pairs.push([name, count(value)]);
  if (lock.cooldown_ms !== undefined) pairs.push(["rests for", time(lock.cooldown_ms)]);
  if (lock.layout === "plain") pairs.push(["layout", "plain"]);
  if (lock.token !== null) pairs.push(["token", String(lock.token)]);
  const place = make("dl", undefined, "pairs");
  place.append(...pairs.map(([name, value]) => {
    const pair = make("div");
    pair.append(make("dt", name), make("dd", value));
    return pair;
  }));
  return place;
}

// One card for each name, kept from view to view, so that what is focused stays so.
function card(lock) {
  let kept = cards.get(lock.name);
  if (!kept) {
    const element = make("li");
    const head = make("header");
    const body = make("div");
    const foot = make("footer");
    const button = make("button", "Free by force…");
    button.type = "button";
    button.addEventListener("click", () => ask(kept.lock));
    head.append(make("h2", visible(lock.name), "name"), make("span", "", "kind"));
    foot.append(make("div"), button);
    element.append(head, body, foot);
    kept = { element, kindOf: head.lastChild, body, foot, button };
    cards.set(lock.name, kept);
    element.className = "fresh";
  }
  const fresh = kept.element.classList.contains("fresh") ? " fresh" : "";
  kept.lock = lock;
  kept.element.className = `lock-card ${colour(lock.kind)}${fresh}`;
  kept.element.dataset.name = lock.name;
  kept.kindOf.textContent = lock.kind;
  const parts = [];
  if (lock.holders.length > 0) parts.push(some("ul", lock.holders.map((one) => holder(lock, one)), "holders"));
  const waiters = lock.waiters ?? [];
  if (waiters.length > 0) {
    const line = some("ol", waiters.map((one) => make("li", visible(one.owner), "name")), "waiters");
    line.dataset.order = lock.waiters_are.endsWith("order") ? "yes" : "no";
    parts.push(make("h3", `${count(waiters.length)} ${lock.waiters_are}`), line);
  }
  kept.body.replaceChildren(...parts);
  kept.foot.firstChild.replaceChildren(facts(lock));
  kept.button.hidden = !lock.can_be_freed;
  return kept.element;
}

function show(view) {
  complain("trouble", view.trouble ?? "");
  // What was seen before stands there still, but says nothing of now.
  document.body.dataset.stale = view.trouble ? "yes" : "no";
  if (view.locks === null) {
    // That the server does not answer is not that nothing is held.
    at("count").textContent = "Not known: the server of the locks does not answer.";
    at("locks").replaceChildren();
    at("empty").hidden = true;
    return;
  }
  latest = view;
  chips(view.locks);
  const shown = view.locks.filter((lock) => !hidden.has(lock.kind));
  const names = new Set(view.locks.map((lock) => lock.name));
  for (const name of cards.keys()) if (!names.has(name)) cards.delete(name);
  for (const key of longest.keys()) if (!names.has(key.slice(0, key.lastIndexOf("\n")))) longest.delete(key);
  const place = at("locks");
  const elements = shown.map(card);
  // Only what has another place is moved.
  elements.forEach((element, index) => {
    if (place.children[index] !== element) place.insertBefore(element, place.children[index] ?? null);
  });
  while (place.children.length > elements.length) place.lastChild.remove();
  at("empty").hidden = view.locks.length > 0;
  const held = view.locks.filter((lock) => lock.state === "held").length;
  const all = view.more ? `the first ${count(view.locks.length)} that were met` : `${count(view.locks.length)} in all`;
  at("count").textContent = `${all}, ${count(held)} held${view.trouble ? ", when they were last seen" : ""}`;
}

function complain(id, words) {
  at(id).textContent = words;
  at(id).hidden = !words;
}

async function call(path, options) {
  const answer = await fetch(address(path), options).catch(() => {
    throw new Error("The console does not answer. Is it running?");
  });
  const body = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Error([body.title ?? `Status ${answer.status}`, body.detail].filter(Boolean).join(": "));
  return body;
}

// Freeing by force.
function ask(lock) {
  wanted = lock;
  at("unlock-what").textContent = lock.holders.length > 1 ? "Free, from all who hold it," : "Free";
  at("unlock-name").textContent = visible(lock.name);
  at("unlock-holders").textContent = list(lock.holders.map((one) => visible(one.candidate ?? one.owner))) || "nobody, but it rests";
  at("unlock").reset();
  complain("unlock-trouble", "");
  at("dialog").showModal();
  at("reason").focus();
}

async function free(event) {
  event.preventDefault();
  complain("unlock-trouble", "");
  at("unlock-go").disabled = true;
  try {
    await call("/api/unlock", {
      method: "POST",
      headers: { "content-type": "application/json", "x-lockkeeper-page": session.page },
      body: JSON.stringify({
        name: wanted.name,
        kind: wanted.kind,
        holders: wanted.holders.map((one) => one.owner),
        reason: at("reason").value,
        token: at("token").value,
        confirmed: at("confirmed").checked,
      }),
    });
    at("dialog").close();
  } catch (error) {
    complain("unlock-trouble", error.message);
  } finally {
    at("unlock-go").disabled = false;
  }
}

function listen(pattern) {
  events?.close();
  const link = (stands, says) => {
    at("link").dataset.state = stands;
    at("link").textContent = says;
  };
  link("waiting", "connecting");
  events = new EventSource(address(`/api/locks/events?pattern=${encodeURIComponent(pattern)}`));
  events.addEventListener("open", () => link("open", "live"));
  events.addEventListener("error", () => {
    link("lost", "not connected");
    // What was refused is not asked for again by the browser; why it was, only a plain request tells.
    if (events.readyState === EventSource.CLOSED) call(`/api/locks?pattern=${encodeURIComponent(pattern)}`).catch((error) => complain("trouble", error.message));
  });
  events.addEventListener("locks", (event) => show(JSON.parse(event.data)));
}

async function start() {
  try {
    session = await call("/api/session");
  } catch (error) {
    return complain("trouble", error.message);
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
at("unlock").addEventListener("submit", free);
at("unlock-cancel").addEventListener("click", () => at("dialog").close());
start();
