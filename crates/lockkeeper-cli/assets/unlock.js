// The force-unlock dialog. It reads its lock by name, because the table may show other rows meanwhile.

import { call } from "./api.js";
import { at, keepingFocus, make, showError, withAttributes } from "./dom.js";
import { alarmingFirst, connection, count, visibleName, who } from "./words.js";

const POLL_PAUSE_MS = 1000;
// The dead holder may be any of them, if the console cannot see the connections.
const MAX_CHOICES = 200;
// A forced unlock takes the console at most 15 seconds.
const UNLOCK_TIMEOUT_MS = 20_000;

// The value of the choice that frees all holders. Every other choice has its holder's short id.
const ALL = "";

// The latest dialog: its `lock` and `holders` as they were when it opened, the `current` lock, the choices that are
// `gone`, and whether its request is on its way. Replies for an earlier dialog must not change it.
let dialog = null;
const isShown = (own) => own === dialog && at("dialog").open;

// A holder may reconnect or leave while the operator types the reason.
async function follow(own) {
  while (isShown(own)) {
    if (!document.hidden) {
      const found = await call(`/api/lock?${new URLSearchParams({ name: own.lock.name })}`).catch(() => null);
      if (isShown(own) && !own.isSending) refresh(found);
    }
    await new Promise((resume) => setTimeout(resume, POLL_PAUSE_MS));
  }
}

// A choice that is gone stays so, because a Java thread takes the lock again under the same id.
function refresh(found) {
  const isLive = found !== null && found.state !== "unknown";
  if (isLive) {
    dialog.current = found;
    for (const one of dialog.holders) {
      const now = currentOf(one);
      if (!now || (now.expired && !one.expired)) dialog.gone.add(one.owner_hash).add(ALL);
    }
    if (found.holders_hash !== dialog.lock.holders_hash) dialog.gone.add(ALL);
  }

  keepingFocus(() => showHolders(isLive), firstField);
  checkChoice();
}

const currentOf = (one) => dialog.current.holders.find((now) => now.owner_hash === one.owner_hash);
const firstField = () => at("unlock-choice").querySelector(":enabled") ?? at("reason");

// Only the holders of the opening are shown, so that a successor can never be chosen. None is chosen at first.
function showHolders(isLive) {
  const { lock, holders, gone } = dialog;
  const state = (one) => (gone.has(one.owner_hash) ? "gone" : connection(isLive || one.detached ? currentOf(one) : { connected: null }));
  const describe = (one) => `${who(one, true).textContent}: ${state(one)}`;
  const unlisted = lock.holder_count - holders.length;
  const several = `${count(lock.holder_count)} holders${unlisted > 0 ? `, of whom ${count(unlisted)} are not listed here` : ""}`;
  at("unlock-holders").textContent = holders.length === 1 ? describe(holders[0]) : several;

  const all = `All ${count(lock.holder_count)}${gone.has(ALL) ? ": they have changed" : ", even the healthy ones"}`;
  for (const [index, radio] of [...at("unlock-choice").elements].entries()) {
    radio.nextSibling.textContent = radio.value === ALL ? all : `${describe(holders[index])} [${radio.value}]`;
    radio.disabled = gone.has(radio.value);
  }
}

// The operator's choice, or `null` if there is none yet.
const chosen = () => (dialog.holders.length === 1 ? dialog.holders[0].owner_hash : at("unlock-choice").querySelector(":checked")?.value ?? null);

// Ends the operator's attempt if the choice is gone, or if none is left.
function checkChoice() {
  const isGone = dialog.gone.has(chosen()) || dialog.holders.every((one) => dialog.gone.has(one.owner_hash));
  if (isGone === at("unlock-go").disabled) return;

  at("unlock-go").disabled = isGone;
  at("confirmed").checked = false;
  const cause = chosen() ? "The chosen holder is gone, so there is nothing to free." : "The holders have changed, so they cannot all be freed.";
  showProblem(isGone ? `${cause} Cancel to see who holds the lock now.` : "");
}

// On a small screen, the message would be below the fold or behind the buttons.
function showProblem(words) {
  showError("unlock-error", words);
  if (!words) return;
  at("unlock-error").focus();
  at("unlock-error").scrollIntoView({ block: "center" });
}

export function openUnlockDialog(lock) {
  const holders = lock.holders.toSorted((a, b) => alarmingFirst(a, b) || a.owner_hash.localeCompare(b.owner_hash)).slice(0, MAX_CHOICES);
  dialog = { lock, holders, current: lock, gone: new Set() };
  const choices = holders.length > 1 ? [...holders.map((one) => one.owner_hash), ALL] : [];
  const radio = (value) => withAttributes(make("input"), { type: "radio", name: "holder", value, required: "" });
  at("unlock-choice").replaceChildren(...choices.map((value) => make("label", "confirm", radio(value), make("span"))));

  at("unlock-name").textContent = visibleName(lock.name);
  at("unlock").reset();
  setSending(false);
  showProblem("");
  showError("notice", "");
  showHolders(document.body.dataset.stale === "no");
  at("dialog").showModal();
  firstField().focus();
  follow(dialog);
}

// Once the request is on its way, nothing can call it off. The browser still closes the dialog at a second Escape.
function setSending(isSending) {
  dialog.isSending = isSending;
  at("unlock-go").disabled = isSending;
  at("unlock-cancel").disabled = isSending;
}

async function forceUnlock(event) {
  event.preventDefault();
  const own = dialog;
  const name = visibleName(own.lock.name);
  const body = JSON.stringify({
    name: own.lock.name,
    // A fair mutex looks like a plain one while nobody waits.
    kind: own.current.kind,
    holders_hash: own.lock.holders_hash,
    holder: chosen() || null,
    reason: at("reason").value,
    token: at("token").value,
    confirmed: at("confirmed").checked,
  });
  showProblem("");
  setSending(true);

  try {
    const { holders, freed } = await call("/api/unlock", {
      method: "POST",
      headers: { "content-type": "application/json", "x-lockkeeper-page": at("unlock").dataset.page },
      signal: AbortSignal.timeout(UNLOCK_TIMEOUT_MS),
      body,
    });
    if (isShown(own)) at("dialog").close();
    const former = holders.length === 1 ? who(holders[0], true).textContent : `${count(holders.length)} holders`;
    showError("notice", freed ? `Freed ${name} from ${former}.` : `${name} was already free.`);
    at("notice").focus();
  } catch (error) {
    const message = error.cause ? `${error.message} The lock may still be freed.` : error.message;
    if (!isShown(own)) return showError("notice", `${name}: ${message}`);
    setSending(false);
    showProblem(message);
  }
}

at("unlock").addEventListener("submit", forceUnlock);
at("unlock-choice").addEventListener("change", () => dialog.isSending || checkChoice());
at("unlock-cancel").addEventListener("click", () => at("dialog").close());
at("dialog").addEventListener("cancel", (event) => dialog.isSending && event.preventDefault());
// The browser returns the focus to the button that opened the dialog, unless its row has gone.
at("dialog").addEventListener("close", () => {
  if (!document.activeElement.closest("main") && !at("dialog").open) at("count").focus();
});
