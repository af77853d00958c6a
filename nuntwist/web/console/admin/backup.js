// Downloads a backup, in the format that `nun-db backup` writes.

import { fill, h } from "../ui/dom.js";
import { ask } from "./panels.js";
import { button, dialog, download, field, form, size, submitButton, toast } from "../ui/ui.js";

/** @import { Database } from "../../nuntwist.js" */
/** @import { Context } from "../views.js" */

/** Read a backup, a piece at a time.
 * @param {Database} db @param {string} database empty for all
 * @param {(bytes: number) => boolean} onProgress gets the bytes read, and returns false to cancel
 * @returns {Promise<Blob[] | undefined>} the pieces, unless it was cancelled */
async function read(db, database, onProgress) {
  const [id] = (await ask(db, ["backup-begin", database])).split(" ");
  const pieces = [];
  try {
    for (let bytes = 0; onProgress(bytes);) {
      const text = atob(await ask(db, ["backup-read", id]));
      if (!text) return pieces;
      const piece = new Uint8Array(text.length);
      for (let at = 0; at < text.length; at++) piece[at] = text.charCodeAt(at);
      // The browser can keep a Blob on disk, so a large backup need not fit into memory.
      pieces.push(new Blob([piece]));
      bytes += piece.length;
    }
  } catch (/** @type {any} */ error) {
    if (error.kind !== "outcome_unknown") throw error;
    throw new Error("The connection was lost, so nothing was saved. Try again");
  }
  await ask(db, ["backup-drop", id]);
}

/** Make the button that opens the dialog for downloading a backup.
 * @param {Context} context */
export function backupButton({ session }) {
  const open = () => {
    const options = session.databases.map(({ name }) => h("option", { value: name }, name));
    const choice = h("select", {}, h("option", { value: "" }, "All databases"), options);
    const progress = h("span", { class: "hint grow" });
    const submit = async () => {
      const database = choice.value;
      const pieces = await read(session.admin, database, (bytes) => {
        fill(progress, `${size(bytes)} read`);
        return box.open;
      }).finally(() => fill(progress));
      if (!pieces) return;
      const time = new Date().toISOString().slice(0, 19).replaceAll(":", "");
      download(`${database || "nuntwist"}-${time}Z.nun`, pieces);
      box.close();
      toast("The backup is complete.");
    };
    const text = [
      "The file has the keys, rules and users as they are at one moment, so keep it private. ",
      h("code", {}, "nun-db restore FILE"),
      " brings them back. Uploaded files are copied only by nun-db backup.",
    ];
    const end = h("div", { class: "row end" }, progress, submitButton("Download"));
    const box = dialog(
      "Download a backup",
      form(submit, h("p", {}, text), field("Databases", choice), end),
    );
  };
  return button("Download a backup", open, { icon: "download" });
}
