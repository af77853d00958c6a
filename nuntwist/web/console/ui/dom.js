// Builds elements. Strings become text nodes, so stored data is never read as markup.

/** @typedef {Node | string | number | false | null | undefined} Child */

/** Bidirectional control characters. They reorder the text after them, so that one name could
 * pass for another. */
export const REORDERING = /[\u202a-\u202e\u2066-\u2069]/g;

/** Replace bidirectional control characters with visible escapes. @param {string} text */
const visible = (text) =>
  text.replace(REORDERING, (control) => `\\u${control.charCodeAt(0).toString(16)}`);

/** Set attributes and add children. A function is the listener of an event (`onclick`), `true` is
 * an attribute without a value, and `false`, null and undefined are left out.
 * @template {Element} E
 * @param {E} element @param {Record<string, any>} attributes @param {(Child | Child[])[]} children */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if ((value ?? false) !== false) element.setAttribute(name, value === true ? "" : value);
  }
  return fill(element, ...children);
}

/** Make an element, as in `h("a", {href, class: "button"}, "Open")`.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {Record<string, any>} [attributes] @param {(Child | Child[])[]} children */
export const h = (tag, attributes = {}, ...children) =>
  build(document.createElement(tag), attributes, children);

/** Make an element of SVG.
 * @param {string} tag @param {Record<string, any>} [attributes]
 * @param {(Child | Child[])[]} children */
export const svg = (tag, attributes = {}, ...children) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Replace the children of an element; returns the element. Bidirectional control characters in
 * strings are escaped; pass a `Text` node to keep them, as in a form field.
 * @template {Element} E @param {E} element @param {(Child | Child[])[]} children */
export function fill(element, ...children) {
  const present = children.flat().filter((child) => (child ?? false) !== false);
  element.replaceChildren(
    ...present.map((child) => (child instanceof Node ? child : visible(`${child}`))),
  );
  return element;
}

/** Replace the content of an element, unless its text would stay the same. A screen reader
 * announces each replacement, and the focus inside the element is lost.
 * @param {Element} element @param {(Child | Child[])[]} children */
export function update(element, ...children) {
  const wanted = fill(h("div"), ...children);
  if (wanted.textContent !== element.textContent) fill(element, [...wanted.childNodes]);
}

/** The outlines of the icons, on a grid of 24 by 24. */
const ICONS = {
  alert: "M12 4 2.5 20h19zM12 10v4M12 17v.01",
  back: "m15 6-6 6 6 6",
  bolt: "M13 3 5 14h6l-1 7 9-11h-6z",
  check: "m5 12.5 4.5 4.5L19 7.5",
  clock: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 7v5l3 2",
  close: "M6 6l12 12M18 6 6 18",
  code: "m8 7-5 5 5 5M16 7l5 5-5 5M13.5 5l-3 14",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  database: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  download: "M12 4v11M7 11l5 5 5-5M4 20h16",
  folder: "M3 6a1 1 0 0 1 1-1h5l2 3h9a1 1 0 0 1 1 1v9a1 1 0 0 1-1 1H4a1 1 0 0 1-1-1z",
  forward: "m9 6 6 6-6 6",
  key: "M8 12a4 4 0 1 0 0 8 4 4 0 0 0 0-8M11 13l9-9M16 8l3 3",
  leave: "M10 4H5v16h5M10 12h11M17 8l4 4-4 4",
  pause: "M8 5v14M16 5v14",
  play: "M7 5v14l12-7z",
  plus: "M12 5v14M5 12h14",
  pulse: "M2 12h4l3-8 6 16 3-8h4",
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14M16 16l5 5",
  server: "M4 4h16v6H4zM4 14h16v6H4zM8 7v.01M8 17v.01",
  shield: "M12 3 4 6v6c0 5 4 8 8 9 4-1 8-4 8-9V6zM9 12l2 2 4-4",
  sort: "M7 4v16M3 16l4 4 4-4M14 6h3M14 11h5M14 16h7",
  table: "M3 5h18v14H3zM3 10h18M9 10v9",
  theme: "M12 3a9 9 0 1 0 9 9 7 7 0 0 1-9-9",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  user: "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8M4 21c0-8 16-8 16 0",
};
/** @typedef {keyof typeof ICONS} Icon */

/** Make an icon, which screen readers skip. @param {Icon} name */
export const icon = (name) =>
  svg(
    "svg",
    { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" },
    svg("path", { d: ICONS[name] }),
  );

/** Set the children of a parent. Children that are already in the right place stay untouched, so
 * that they keep the focus. @param {Element} parent @param {Element[]} children */
export function arrange(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.children]) if (!wanted.has(child)) child.remove();
  const focused = document.activeElement;
  children.forEach((child, place) => {
    if (parent.children[place] !== child)
      parent.insertBefore(child, parent.children[place] ?? null);
  });
  if (focused instanceof HTMLElement && focused !== document.activeElement) {
    focused.focus({ preventScroll: true });
  }
}
