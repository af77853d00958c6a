// Makes a double click on a button count as one click.
//
// A button ignores clicks while its action runs, but that is not enough. A fast node responds
// between the two clicks, and the second one then repeats the action, or hits whatever has taken
// the button's place, such as the button of the next conflict.

const DOUBLE_CLICK_MS = 500;
const DOUBLE_CLICK_PIXELS = 4;

/** The last click, if it was on a button and nothing was typed since.
 * @type {MouseEvent | undefined} */
let first;

/** @param {MouseEvent} click */
function isSecond(click) {
  if (!first) return false;
  const distance = Math.hypot(click.clientX - first.clientX, click.clientY - first.clientY);
  const isSoon = click.timeStamp - first.timeStamp < DOUBLE_CLICK_MS;
  // The browser counts clicks by the user's own setting, which may allow more time.
  return click.detail > 1 || (isSoon && distance <= DOUBLE_CLICK_PIXELS);
}

/** @param {MouseEvent} click */
function onClick(click) {
  // A click that comes from the keyboard or from a script has no count.
  if (!click.detail) return;
  if (isSecond(click)) {
    click.preventDefault();
    click.stopPropagation();
    return;
  }
  const target = /** @type {Element} */ (click.target);
  first = target.closest("button.button:not([data-repeatable])") ? click : undefined;
}

/** Ignore the second click of each double click on a button that is not repeatable. */
export function ignoreDoubleClicks() {
  addEventListener("click", onClick, { capture: true });
  const forget = () => {
    first = undefined;
  };
  addEventListener("keydown", forget, { capture: true });
  addEventListener("input", forget, { capture: true });
}
