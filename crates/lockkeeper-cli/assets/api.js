// Sends requests to the console.

// A console that takes longer to reply counts as frozen.
const REPLY_TIMEOUT_MS = 4000;

// Resolve against the origin, because the page's own URL may contain credentials.
const address = (path) => new URL(path, location.origin).href;

export async function call(path, options) {
  const fail = (error) => {
    throw new Error("The console is not responding. Is it running?", { cause: error.name });
  };
  const answer = await fetch(address(path), { signal: AbortSignal.timeout(REPLY_TIMEOUT_MS), ...options }).catch(fail);
  const body = await answer.json().catch(answer.ok ? fail : () => ({}));
  if (!answer.ok) throw new Error([body.title ?? `Status ${answer.status}`, body.detail].filter(Boolean).join(": "));
  return body;
}
