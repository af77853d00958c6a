// Tells the user of a page that a write was refused, and gives the typed text back.
const FAILURES = {
  invalid: "That was not saved, because it is too long or not valid.",
  too_large: "That was not saved, because it is too long or there is no room for it.",
  forbidden: "You are not allowed to do that.",
  rate_limited: "That was too fast. Please try again in a moment.",
  outcome_unknown: "That may not have been saved. Please check before you try again.",
};

function explain({ kind, data }) {
  if (data?.retry_after_ms) return `Please wait ${Math.ceil(data.retry_after_ms / 1000)} seconds.`;
  if (kind === "forbidden" && data.reason) return data.reason;
  return FAILURES[kind] ?? "That did not work. Please try again.";
}

let alertTimer;

/** Show a failure for some seconds. The node's own message, for developers, goes to the console. */
export function report(error) {
  console.warn(error);
  const alert = document.querySelector("[role=alert]");
  alert.textContent = explain(error);
  clearTimeout(alertTimer);
  alertTimer = setTimeout(() => { alert.textContent = ""; }, 6000);
}

/** Put a refused text back into its field, before whatever the user has typed since. */
export function giveBack(field, text) {
  if (text) field.value = field.value ? `${text} ${field.value}` : text;
}

/** Send the text of a field. It stays there until the client knows the user, and so can store the write. */
export async function sendText(db, field, write) {
  field.readOnly = true;
  await db.ready.catch(report);
  field.readOnly = false;
  const text = field.value.trim();
  field.value = "";
  try {
    if (text) await write(text);
  } catch (error) {
    giveBack(field, text);
    report(error);
  }
}
