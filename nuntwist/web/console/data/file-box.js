// Shows the file of a key in the editor, and downloads it.

import { fill, h } from "../ui/dom.js";
import { button, explain, isCancelled, notice, size } from "../ui/ui.js";

/** @import { Database } from "../../nuntwist.js" */

/** The image types that cannot contain a script. */
const PREVIEW_TYPES = /^image\/(png|jpeg|gif|webp|avif)$/;
const MAX_PREVIEW_BYTES = 20 << 20;

export class FileBox {
  element = h("div", { class: "stack file", hidden: true });
  /** The id of the file that is shown, or is being looked up. @type {unknown} */
  #id;

  /** Show the file of a value, or nothing if it has none.
   * @param {Database} db @param {string} key @param {any} value */
  async show(db, key, value) {
    const file = value?.file;
    if (file?.id === this.#id) return;
    this.#id = file?.id;
    this.element.hidden = true;
    if (typeof file?.id !== "string") return;
    const content = await db.fileUrl(key).then(
      (url) => describe(db, key, file, url),
      // A field named `file` may also be ordinary data.
      (error) =>
        error.kind === "not_found" || isCancelled(error) ? [] : [notice("bad", explain(error))],
    );
    if (file.id !== this.#id) return;
    fill(this.element, content);
    this.element.hidden = content.length === 0;
  }
}

/** @param {Database} db @param {string} key
 * @param {{name: string, type: string, size: number}} file @param {string} url */
function describe(db, key, file, url) {
  // Ask for the URL again, because it may have expired while the editor was open.
  const save = async () => h("a", { href: await db.fileUrl(key), download: file.name }).click();
  const row = h(
    "div",
    { class: "row" },
    h(
      "div",
      { class: "grow" },
      h("strong", {}, file.name || "File"),
      h("p", { class: "hint" }, `${file.type}, ${size(file.size)}`),
    ),
    button("Download", save, { icon: "download" }),
  );
  if (!PREVIEW_TYPES.test(file.type) || file.size > MAX_PREVIEW_BYTES) return [row];
  const image = h("img", { src: url, alt: "Preview of the file" });
  image.onerror = () => image.remove();
  return [image, row];
}
