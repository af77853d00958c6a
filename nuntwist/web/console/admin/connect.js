// The Connect view: example code for JavaScript, Python and curl.

import { arrange, fill, h } from "../ui/dom.js";
import { backEndSample, NOTES, USER, visitorSample } from "./samples.js";
import { newToken, NODE_URL } from "../session.js";
import { createUser, currentLogin, rememberLogin, showToken, tokenRow } from "./tokens.js";
import { button, card, copyButton, heading, notice, repeat } from "../ui/ui.js";

/** @import { Sample } from "./samples.js" */
/** @import { KnownLogin } from "../session.js" */
/** @import { Context } from "../views.js" */
/** @typedef {{user?: string, token: string}} Login */

const REFRESH_MS = 3_000;
const URL_OF_NODE = NODE_URL.slice(0, -1);

/** Format a value as a JavaScript or Python literal. `<` is escaped, because `</script>` in a
 * string would end the script of an HTML page.
 * @param {unknown} value */
const literal = (value) => JSON.stringify(value).replaceAll("<", "\\u003c");

/** Format a key as a JavaScript expression, in which `db.user` replaces the placeholder `USER`.
 * @param {string} key */
const keyLiteral = (key) =>
  literal(key)
    .replaceAll(USER, '" + db.user + "')
    .replace(/^"" \+ | \+ ""$/g, "");

/** Quote a word for a POSIX shell. @param {string} word */
const quoted = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/** Make a card with example code and a button that copies it. String literals are highlighted.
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

/** Make the card with the JavaScript example, which is a complete HTML page.
 * @param {string} database @param {Sample} sample @param {Login} [login] omitted if the example
 *   connects without a token */
function page(database, { watched, written, valueOf }, login) {
  const options = Object.entries({ database, ...login }).map(([k, v]) => `${k}: ${literal(v)}`);
  const value = literal(valueOf("Hello from JavaScript"));
  const key = keyLiteral(written ?? "");
  // The example must not overwrite a value that the application has stored for this visitor.
  const write =
    written === watched
      ? [
          `if (await db.get(${key}) === undefined)`,
          `  await db.set(${key}, ${value}).catch(alert);`,
        ]
      : [`await db.add(${key}, ${value}).catch(alert);`];
  const entries = watched?.endsWith("*") ? "[...found]" : "found ?? null";
  let remark = "A page needs no token: the rules say which keys its visitors may use.";
  if (login)
    remark = "Everybody who opens it can read the token, so a public page needs rules instead.";
  else if (!written)
    remark += " They do not let a new visitor write a greeting, so it writes nothing.";
  return example(
    "JavaScript",
    `Save this as public/hello.html where the node was started, and open ${URL_OF_NODE}/hello.html. ${remark}`,
    [
      '<!doctype html><meta charset="utf-8"><pre id="out"></pre>',
      '<script type="module">',
      `import { connect } from "${URL_OF_NODE}/nuntwist.js";`,
      "",
      `const db = connect({ ${options.join(", ")} });`,
      "await db.ready.catch(alert);",
      ...(watched
        ? [
            `const show = (found) => out.textContent = JSON.stringify(${entries}, null, 2);`,
            `db.watch(${keyLiteral(watched)}, show, alert);`,
          ]
        : ['out.textContent = "Connected as " + (db.user ?? "a visitor without a user");']),
      ...(written ? write : []),
      "</script>",
    ],
  );
}

/** Make the cards for Python and curl.
 * @param {string} database @param {typeof NOTES} sample @param {Login} login */
function backEnds(database, { written, valueOf }, login) {
  const options = Object.entries(login).map(([name, value]) => `${name}=${literal(value)}`);
  const path = [database, "keys", ...written.split("/")].map(encodeURIComponent).join("/");
  const { user, token } = login;
  return [
    example("Python", "Run this with the Python that has nuntwist, such as .venv/bin/python.", [
      "from nuntwist.client import connect",
      "",
      `with connect("${URL_OF_NODE}", ${literal(database)}, ${options.join(", ")}) as db:`,
      `    db.add(${literal(written)}, ${literal(valueOf("Hello from Python"))})`,
    ]),
    example("curl", "Each key has an address.", [
      `curl -X PUT ${quoted(`${URL_OF_NODE}/v1/db/${path}hello-from-curl`)} \\`,
      user ? `  -u ${user}:${token} \\` : `  -H 'Authorization: Bearer ${token}' \\`,
      `  --json '${literal(valueOf("Hello from curl"))}'`,
    ]),
  ];
}

/** Show the token of a database. @param {KnownLogin} login */
function tokenNotice(login) {
  const { row } = tokenRow(login.token, () => {
    login.isUnsaved = false;
  });
  return notice(
    "good",
    h("strong", {}, "The database is ready. Save its token now."),
    h("p", {}, "The node keeps only a hash of it, and cannot show it again."),
    row,
  );
}

/** Say that the examples have a user of their own.
 * @param {Context} context @param {string} user */
function userNotice({ link }, user) {
  const users = h("a", { href: link("access", { tab: "users" }) }, "Users and tokens");
  const text = `The examples log in as ${user}, who may use only their keys. `;
  return notice("good", text, "Remove that user under ", users, " when you are done.");
}

/** Create and remember a user who may use only the keys of the examples.
 * @param {Context} context @param {string} prefix */
async function createLogin(context, prefix) {
  const user = `hello-${newToken().slice(0, 8)}`;
  const token = await createUser(context.db, user, `rwl ${prefix}*`);
  const isRemembered = await rememberLogin(context, { user, token, isUnsaved: false });
  if (!isRemembered) showToken(user, token);
}

/** @type {import("../views.js").View} */
export const connectView = {
  name: "connect",
  title: "Connect",
  icon: "code",
  needsDatabase: true,
  async show(context) {
    const { root, session, database, db, link, signal } = context;
    const data = h("a", { class: "button", href: link("data") }, "Show the data");
    const title = heading(
      "Connect",
      `Run any of these to reach ${database} from your own code.`,
      data,
    );
    root.classList.add("narrow");
    fill(root, title);
    let known = await currentLogin(context);
    /** @param {KnownLogin} login */
    const noticeOf = (login) => (login.user ? userNotice(context, login.user) : tokenNotice(login));
    let remark = known && noticeOf(known);
    fill(root, title, remark);
    const { text: rules } = await db.request("get_rules", {}, { signal });
    const visitor = rules ? await visitorSample(context, rules) : undefined;
    const backEnd = visitor ? await backEndSample(context, visitor) : NOTES;
    const create = button("Create a user for the examples", async () => {
      await createLogin(context, backEnd.written);
      draw();
    });
    const text = "The node cannot show the token of the database. Put it in place of TOKEN, or:";
    const offer = notice("info", text, h("div", { class: "row" }, create));
    const draw = () => {
      const latest = session.logins.get(database);
      // Keep the notice of the same login, because the user may be selecting its token.
      if (latest !== known) remark = latest && noticeOf(latest);
      known = latest;
      const { user, token = "TOKEN" } = known ?? {};
      const login = user ? { user, token } : { token };
      const script = visitor ? page(database, visitor) : page(database, backEnd, login);
      arrange(root, [title, remark ?? offer, script, ...backEnds(database, backEnd, login)]);
    };
    draw();
    repeat(REFRESH_MS, signal, async () => {
      // The banner of the console reports a node that does not respond.
      const login = await currentLogin(context).catch(() => known);
      if (login !== known) draw();
    });
  },
};
