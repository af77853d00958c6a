// A form with one field, which never discards typed text. The tab stores the text until it is sent,
// and a text that the node refuses comes back.
import { button, element, showFailure, showOutcome } from "./parts.js";

/** `send` writes a text. `textOf` finds it in a write that is refused after a reload. */
export function textForm(db, form, { send, textOf }) {
  const field = form.elements.text;
  const list = element("div", { className: "unsaved" });
  const draft = readDraft(form.id) ?? { text: "", unsaved: [] };
  form.after(list);
  // The user may have begun to type before this script was loaded.
  change(field.value || draft.text);

  function change(text, unsaved = draft.unsaved) {
    draft.text = text;
    draft.unsaved = unsaved.filter(Boolean);
    if (field.value !== text) field.value = text;
    list.replaceChildren(...draft.unsaved.map(unsavedItem));
    storeDraft(form.id, draft);
  }

  function unsavedItem(text, index) {
    const others = draft.unsaved.toSpliced(index, 1);
    const edit = button("Edit", () => change(text, [...others, draft.text]));
    const discard = button("Discard", () => confirm(`Discard “${text}”?`) && change(draft.text, others));
    return element("p", {}, element("span", {}, `Not saved: ${text}`), edit, discard);
  }

  // If the user has typed something else meanwhile, the refused text goes below the form.
  function giveBack(error, text) {
    if (!text || error.data?.stored) return;
    if (draft.text) change(draft.text, [...draft.unsaved, text]);
    else change(text);
  }

  db.on("error", (error, write) => giveBack(error, textOf(write)));
  field.addEventListener("input", () => change(field.value));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    // The text stays in the form until the client knows the user, and so can store the write.
    field.readOnly = true;
    await db.ready.catch(showFailure);
    field.readOnly = false;
    const text = field.value;
    if (!text) return; // The first click of a double click has sent it.
    change("");
    const request = send(text);
    showOutcome(request);
    request.catch((error) => giveBack(error, text));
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

// If the browser forbids storage, a draft lasts as long as the page.
function readDraft(name) {
  try {
    return JSON.parse(sessionStorage.getItem(`draft ${name}`));
  } catch {
    return null;
  }
}

function storeDraft(name, draft) {
  try {
    sessionStorage.setItem(`draft ${name}`, JSON.stringify(draft));
  } catch (error) {
    console.warn(error);
  }
}
