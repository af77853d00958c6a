// Tracks the typed text and the new tokens that the user has not saved, so that nothing discards
// them unasked.

/** Unsaved edits of the access rules, by database; `saved` is the text before the edit. A draft
 * outlives its view, so that the user can look at the refused requests meanwhile.
 * @type {Map<string, {text: string, saved: string}>} */
export const drafts = new Map();

/** Record whether an element has unsaved text. The mark ends when it leaves the document.
 * @param {Element} element @param {boolean} isUnsaved */
export const markUnsaved = (element, isUnsaved) =>
  element.toggleAttribute("data-unsaved", isUnsaved);

/** Whether anything inside an element has unsaved text. @param {Element} element */
export const hasUnsaved = (element) => !!element.querySelector("[data-unsaved]");

// A reload, the closing of the tab, and Back to another site all end the page.
addEventListener("beforeunload", (event) => {
  if (drafts.size || hasUnsaved(document.body)) event.preventDefault();
});
