// Builds and updates elements. Data is always inserted as text, never as HTML.

export const at = (id) => document.getElementById(id);

// Creates an element. Its children are elements or text, and those that are `false`, `null` or missing are left out.
export function make(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.filter(Boolean));
  return made;
}

export function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

// Makes `shown` look like `wanted`. It keeps the nodes that it can, and with them the focus and any selected text.
export function update(shown, wanted) {
  if (!shown.cloneNode().isEqualNode(wanted.cloneNode())) return shown.replaceWith(wanted);
  const [have, want] = [[...shown.childNodes], [...wanted.childNodes]];
  want.forEach((child, index) => (have[index] ? update(have[index], child) : shown.append(child)));
  for (const child of have.slice(want.length)) child.remove();
}

// Runs `change`, and keeps the keyboard's place. If the focused element is removed or disabled, `instead` picks the next.
export function keepingFocus(change, instead) {
  const focused = document.activeElement;
  change();
  const isUsable = focused.isConnected && !focused.disabled && !focused.hidden;
  if (focused === document.body || (isUsable && document.activeElement === focused)) return;
  (isUsable ? focused : instead(focused)).focus({ preventScroll: true });
}

export function showError(id, words) {
  at(id).textContent = words;
  at(id).hidden = !words;
}
