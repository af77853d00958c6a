// The Connect view: example code for JavaScript, Python and curl.

import { fill, h } from "../ui/dom.js";
import { NODE_URL } from "../session.js";
import { card, copyButton, heading, notice } from "../ui/ui.js";

/** Quote a word for a POSIX shell. @param {string} word */
const quoted = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/** Make a card with lines to copy, whose strings are coloured.
 * @param {string} title @param {string} text @param {string[]} lines */
function example(title, text, lines) {
  const code = lines.join("\n");
  const parts = code
    .split(/("[^"\n]*"|'[^'\n]*')/)
    .map((part, place) => (place % 2 ? h("span", { class: "json-string" }, part) : part));
  return card(
    { title, text, actions: [copyButton(`Copy the lines for ${title}`, code)] },
    h("pre", { tabindex: 0, role: "group", "aria-label": `Lines for ${title}` }, parts),
  );
}

/** @type {import("../views.js").View} */
export const connectView = {
  name: "connect",
  title: "Connect",
  icon: "code",
  needsDatabase: true,
  show({ root, session, database, link }) {
    const known = session.tokens.get(database);
    const token = known ?? "TOKEN";
    const hasRules = session.databases.find(({ name }) => name === database)?.has_rules;
    // In a page, a name with `</script>` would end the script.
    const name = JSON.stringify(database).replaceAll("<", "\\u003c");
    const url = NODE_URL.slice(0, -1);
    const keys = `${url}/v1/db/${encodeURIComponent(database)}/keys`;
    const header = `-H 'Authorization: Bearer ${token}'`;
    root.classList.add("narrow");
    fill(
      root,
      heading(
        "Connect",
        `Run any of these, and see the key arrive in ${database}.`,
        h("a", { class: "button", href: link("data") }, "Show the data"),
      ),
      known
        ? notice(
            "good",
            h("strong", {}, "The database is ready. Save its token now."),
            h("p", {}, "The node keeps only a hash of it, and cannot show it again."),
            h(
              "div",
              { class: "row" },
              h("code", { class: "token" }, known),
              copyButton("Copy the token", known),
            ),
          )
        : notice(
            "info",
            "Put the token of the database in place of TOKEN. The node cannot show it.",
          ),
      example(
        "JavaScript",
        `Save this as public/hello.html where the node was started, and open ${url}/hello.html. ` +
          (hasRules
            ? "A page needs no token: the rules say which keys its visitors may use."
            : "Everybody who opens it can read the token, so a public page needs rules instead."),
        [
          '<!doctype html><meta charset="utf-8"><pre id="out"></pre>',
          '<script type="module">',
          `import { connect } from "${url}/nuntwist.js";`,
          "",
          `const db = connect({ database: ${name}${hasRules ? "" : `, token: "${token}"`} });`,
          'db.watch("notes/*", (notes) => out.textContent = JSON.stringify([...notes], null, 2));',
          'await db.add("notes/", { text: "Hello from JavaScript" }).catch(alert);',
          "</script>",
        ],
      ),
      example("Python", "Run this with the Python that has nuntwist, such as .venv/bin/python.", [
        "from nuntwist.client import connect",
        "",
        `with connect("${url}", ${name}, token="${token}") as db:`,
        '    db.add("notes/", {"text": "Hello from Python"})',
      ]),
      example("curl", "Each key has an address.", [
        `curl -X PUT ${quoted(`${keys}/notes/first`)} \\`,
        `  ${header} \\`,
        `  --json '{"text": "Hello from curl"}'`,
      ]),
    );
  },
};
