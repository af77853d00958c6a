// Withdraws the statements about the present, such as "Connected" or "In force", while the console
// cannot hear from its node.

import { fill } from "./dom.js";

let isOutdated = false;

/** @param {Element} element */
function withdraw(element) {
  element.classList.remove("info", "good", "warn", "bad");
  element.setAttribute("data-current", "no");
  fill(element, "Unknown");
}

/** Mark an element whose text holds only as long as the node responds; returns the element.
 * @template {Element} E @param {E} element */
export function current(element) {
  element.setAttribute("data-current", "yes");
  if (isOutdated) withdraw(element);
  return element;
}

/** Whether a statement inside an element was withdrawn. Only new data bring it back, so its view
 * must draw it again. @param {Element} element */
export const hasWithdrawn = (element) => !!element.querySelector("[data-current=no]");

/** Record whether the shown facts may be out of date. @param {boolean} value */
export function setOutdated(value) {
  isOutdated = value;
  document.body.classList.toggle("outdated", value);
  if (value) document.querySelectorAll("[data-current=yes]").forEach(withdraw);
}
