// A form with one field, which keeps the user's text until it is sent. A text that the node refuses
// comes back.
import { keepDraft } from "./drafts.js";
import { button, element, showFailure, showOutcome } from "./parts.js";

/** `send` writes a text. `textOf` finds it in a write that is refused after a reload. */
export function textForm(db, form, { send, textOf }) {
  const field = form.elements.text;
  const list = element("div", { className: "unsaved" });
  const draft = keepDraft(db, form.id, show);
  form.after(list);
  // The user may have begun to type before this script was loaded.
  draft.set(field.value || draft.get().text);

  function show({ text, unsaved }) {
    if (field.value !== text) field.value = text;
    list.replaceChildren(...unsaved.map(unsavedItem));
  }

  function unsavedItem(text, index, unsaved) {
    const others = unsaved.toSpliced(index, 1);
    const edit = button("Edit", () => draft.set(text, [...others, field.value]));
    const discard = button("Discard", () => confirm(`Discard “${text}”?`) && draft.set(field.value, others));
    return element("p", {}, element("span", {}, `Not saved: ${text}`), edit, discard);
  }

  function giveBack(error, text, author) {
    if (text && !error.data?.stored) draft.giveBack(text, author);
  }

  db.on("error", (error, write) => giveBack(error, textOf(write)));
  field.addEventListener("input", () => draft.set(field.value));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    // The text stays in the form until the client knows the user, and so can store the write.
    field.readOnly = true;
    await db.ready.catch(showFailure);
    field.readOnly = false;
    const text = field.value;
    if (!text) return; // The first click of a double click has sent it.
    draft.set("");
    const author = db.user;
    const request = send(text);
    showOutcome(request);
    request.catch((error) => giveBack(error, text, author));
  });

  // Some browsers cannot store pending writes, so ask before the page is left.
  addEventListener("beforeunload", (event) => {
    if (db.pending && !db.durable) event.preventDefault();
  });
}

export function hasUnsentText() {
  const fields = [...document.querySelectorAll("form input")];
  return fields.some((field) => field.value) || Boolean(document.querySelector(".unsaved p"));
}
