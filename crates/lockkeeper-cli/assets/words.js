// How the page writes names, times and holders.

import { make } from "./dom.js";

const numbers = new Intl.NumberFormat("en");
export const count = (value) => numbers.format(value);

const escaped = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;
// Escapes invisible characters, which could make two names look equal. The program escapes the same set for terminals.
export const visible = (text) => text.replace(/[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu, escaped);
// Also shows the spaces that a reader could not count or would overlook, and escapes what would look like an escape.
export const visibleName = (name) => visible(name.replace(/[^\S ]|␣|\\(?=u\{)/g, escaped))
  .replace(/^ +| +$| {2,}/g, (spaces) => "␣".repeat(spaces.length));
// Reverses `visibleName`.
export const unescaped = (shown) => shown.replace(/␣|\\u\{([0-9a-f]{1,5})\}/g, (_, code) => (code ? String.fromCodePoint(parseInt(code, 16)) : " "));

const seconds = (ms) => (ms < 10_000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.round(ms / 1000)} s`);

export function time(ms) {
  if (ms < 120_000) return seconds(ms);
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.round(ms / 3_600_000)} h`;
  if (ms < 63_072_000_000) return `${Math.round(ms / 86_400_000)} days`;
  return `${count(Math.round(ms / 31_536_000_000))} years`;
}

const ownerId = ({ address, owner }) => visible(address ?? owner.replace(/:write$/, ""));
export const soft = (text) => make("span", "soft", text);

export function connection({ detached, expired, overdue, connected, session, renewed_ms: renewed }) {
  if (detached) return "belongs to no process";
  if (expired) return "expired";
  if (overdue) return renewed === undefined ? "not renewed" : `not renewed for ${time(renewed)}`;
  if (session) return `cannot tell whether it is connected; ${session}${renewed === undefined ? "" : ` was renewed ${time(renewed)} ago`}`;
  if (connected === null) return "connection unknown";
  return connected ? "connected" : "not connected";
}

// Names a holder or a waiter. Other libraries reveal only an owner id or an address.
export function who(one, withPid) {
  if (one.detached) return make("span", "", one.note && visible(one.note), soft(one.note ? " (detached)" : "a detached hold"));
  if (!one.process) return make("span", "name", ownerId(one));
  const { program, host, pid } = one.process;
  return make("span", "", visible(program), soft(" on "), visible(host), withPid && soft(` (pid ${pid})`));
}

export const isAlarming = (one) => one.connected === false || one.overdue === true;
// Only the first holders are listed, so these must be among them.
export const alarmingFirst = (a, b) => isAlarming(b) - isAlarming(a);
