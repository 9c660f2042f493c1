// The force-unlock dialog. It reads its lock by name, because the table may show other rows meanwhile.

import { call } from "./api.js";
import { at, keepingFocus, make, showError, update, withAttributes } from "./dom.js";
import { alarmingFirst, connection, count, visibleName, who } from "./words.js";

const POLL_PAUSE_MS = 1000;
// The dead holder may be any of them, if the console cannot see the connections.
const MAX_CHOICES = 200;
// A forced unlock takes the console at most 15 seconds.
const UNLOCK_TIMEOUT_MS = 20_000;

// The latest dialog's lock, and whether its request is on its way. Replies for an earlier dialog must not change it.
let dialog = null;
const isShown = (own) => own === dialog && at("dialog").open;

// Keeps the dialog up to date, because a holder may reconnect or change while the operator types the reason.
async function follow(own) {
  while (isShown(own)) {
    if (!document.hidden) {
      const found = await call(`/api/lock?${new URLSearchParams({ name: own.lock.name })}`).catch(() => null);
      if (isShown(own) && !own.isSending) keepingFocus(() => showHolders(found ?? own.lock, found !== null), inPlaceOf);
    }
    await new Promise((resume) => setTimeout(resume, POLL_PAUSE_MS));
  }
}

// A holder's radio button is replaced when an earlier holder leaves the list.
const inPlaceOf = (focused) => [...at("unlock-choice").elements].find((radio) => radio.value === focused.value) ?? firstField();
const firstField = () => at("unlock-choice").elements[0] ?? at("reason");

function showHolders(current, isLive) {
  const chosen = chosenHolder();
  const hasChanged = chosen ? !current.holders.some((one) => one.owner_hash === chosen) : current.holders_hash !== dialog.lock.holders_hash;
  dialog.lock = current;

  const holders = current.holders.toSorted((a, b) => alarmingFirst(a, b) || a.owner_hash.localeCompare(b.owner_hash));
  const listed = holders.slice(0, MAX_CHOICES);
  const unlisted = current.holder_count - listed.length;
  const describe = (one) => `${who(one, true).textContent}: ${connection(isLive || one.detached ? one : { connected: null })}`;
  const isChoice = holders.length > 1;
  at("unlock-holders").textContent = isChoice ? `${count(current.holder_count)} holders${unlisted > 0 ? `, of whom ${count(unlisted)} are not listed here` : ""}` : listed.map(describe)[0] ?? "nobody that is listed now";
  showChoice(isChoice ? [...listed.map((one) => [one.owner_hash, `${describe(one)} [${one.owner_hash}]`]), ["", `All ${count(current.holder_count)}, even the healthy ones`]] : []);
  at("unlock-go").disabled = !current.can_unlock;

  if (hasChanged && (!isChoice || chosen !== null)) {
    at("confirmed").checked = false;
    showError("unlock-error", "The holder has changed. Check the current one before you confirm.");
  }
}

// The short id of the chosen holder, an empty string for all, or `null` if nothing is chosen.
const chosenHolder = () => at("unlock-choice").querySelector(":checked")?.value ?? null;

// Shows one radio button for each value and label. None is chosen at first, and a choice stays with its value.
function showChoice(options) {
  const chosen = chosenHolder();
  const wanted = at("unlock-choice").cloneNode();
  wanted.append(...options.map(([value, label]) => make("label", "confirm", withAttributes(make("input"), { type: "radio", name: "holder", value, required: "" }), make("span", "", label))));
  update(at("unlock-choice"), wanted);
  for (const radio of at("unlock-choice").elements) radio.checked = radio.value === chosen;
}

export function openUnlockDialog(lock) {
  dialog = { lock };
  at("unlock-name").textContent = visibleName(lock.name);
  at("unlock").reset();
  setSending(false);
  showError("unlock-error", "");
  showError("notice", "");
  showHolders(lock, document.body.dataset.stale === "no");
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
    kind: own.lock.kind,
    holders_hash: own.lock.holders_hash,
    holder: chosenHolder() || null,
    reason: at("reason").value,
    token: at("token").value,
    confirmed: at("confirmed").checked,
  });
  showError("unlock-error", "");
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
    showError("unlock-error", message);
    at("unlock-error").focus();
  }
}

at("unlock").addEventListener("submit", forceUnlock);
at("unlock-cancel").addEventListener("click", () => at("dialog").close());
at("dialog").addEventListener("cancel", (event) => dialog.isSending && event.preventDefault());
// The browser returns the focus to the button that opened the dialog, unless its row has gone.
at("dialog").addEventListener("close", () => {
  if (!document.activeElement.closest("main") && !at("dialog").open) at("count").focus();
});
