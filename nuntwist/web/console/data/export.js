// Exports the keys of a prefix as JSON Lines, which `nun-db import` reads.

import { fill, h } from "../ui/dom.js";
import { tokensOf } from "../ui/json.js";
import { filterOf } from "./filter.js";
import { within } from "./paging.js";
import { button, counted, dialog, download, number, toast } from "../ui/ui.js";

/** The JSON texts of the values in the response to a query, with all digits of their numbers.
 * @param {string} response */
function* valuesOf(response) {
  let depth = 0;
  let name = "";
  let start = 0;
  for (const { 0: token, index } of tokensOf(response)) {
    // The fields of an entry are three levels deep: in the response, the list, and the entry.
    if (depth === 3) {
      if (token === ":" && name === '"value"') start = index + 1;
      if (start && (token === "," || token === "}")) {
        yield response.slice(start, index);
        start = 0;
      }
      name = token;
    }
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;
  }
}

/** Page through all keys of a prefix that match a filter, and let the browser save them.
 * @param {import("../views.js").Context} context @param {string} prefix
 * @param {string} filter It may be empty. */
export async function exportKeys({ session, database, db, signal: outer }, prefix, filter) {
  const where = filterOf(filter);
  const life = within(outer);
  const { signal } = life;
  const bar = h("progress", { "aria-label": "Exported keys" });
  const progress = h("p", { class: "muted" }, "Counting the keys…");
  const cancel = h(
    "div",
    { class: "row end" },
    button("Cancel", () => box.close()),
  );
  const box = dialog("Exporting", bar, progress, cancel);
  box.addEventListener("close", () => life.abort());
  try {
    const pattern = `${prefix}*`;
    const total = await db.count(pattern, { where, signal });
    // The browser may keep a Blob on its disk, so a large export need not fit into memory.
    const parts = [];
    let done = 0;
    let after = "";
    do {
      const query = new URLSearchParams({ pattern, limit: "10000", ...(after && { after }) });
      if (filter) query.set("where", JSON.stringify(where));
      const text = await (await session.rest(database, `keys?${query}`, { signal })).text();
      const { entries, next } = JSON.parse(text);
      const lines = [...valuesOf(text)].map(
        (json, place) =>
          `{"key":${JSON.stringify(entries[place].key)},"value":${json},"json":true}\n`,
      );
      parts.push(new Blob([lines.join("")]));
      done += lines.length;
      after = next;
      Object.assign(bar, { max: Math.max(total, 1), value: done });
      fill(progress, `${number(done)} of ${counted(total, "key")}`);
    } while (after);
    const name = `${database} ${prefix}`.match(/[\p{L}\d_]+/gu)?.join("-") ?? "keys";
    download(`${name}.jsonl`, parts);
    toast(`Exported ${counted(done, "key")}.`);
  } finally {
    box.close();
  }
}
