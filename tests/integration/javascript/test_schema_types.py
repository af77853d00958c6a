"""With the output of ``nun-db types``, TypeScript accepts valid calls and rejects invalid ones."""

from pathlib import Path

from nuntwist.cli import main
from nuntwist.net.http.nuntwist_js import module_response
from tests.support.documents import ROOT, blocks
from tests.support.npm import add_nuntwist, link_packages, run

RULES = """
[keys."rooms/{room}"]
owner = "by.id"
created = "at"
counts = { seats = "seats/{room}/*" }
order_by = ["at"]
where = [["state"], ["name", "by.id"], ["tags[]"]]
schema.type = "object"
schema.required = ["name"]
schema.properties.name.type = "string"
schema.properties.state.enum = ["open", "closed"]
schema.properties.tags = { type = "array", items.type = "string" }
[keys."seats/{room}/{user}"]
schema.const = true
[keys."games/{game}"]
schema.type = "string"
[keys."games/{game}/score"]
schema.type = "integer"
[keys.free]
read = "anyone"
"""

FUNCTIONS = """
from nuntwist.app import App, Id, PageRequest, ResultPage

app = App()

@app.transaction
def sit(context, room: Id, seat: int = 0) -> list[int]:
    return [seat]

@app.transaction
def leave(context) -> None:
    pass

@app.query
def seated(context, room: Id) -> list[str]:
    return []

@app.query
def seats(context, room: Id, page: PageRequest) -> ResultPage[str]:
    return context.paginate(f"seats/{room}/*", page, lambda key, value: key)

@app.query
def scores(context, game: Id, page: PageRequest) -> ResultPage[int]:
    return context.paginate(f"games/{game}/*", page, lambda key, value: value)

@app.query
def total(context) -> int:
    return 0

@app.job
def remind(db, room: Id) -> None:
    pass

@app.job
def clean(db) -> None:
    pass

@app.route("/feed")
def feed(db, request):
    return {}

@app.route("/hook", methods=["POST"])
def hook(db, request):
    return {}
"""

RIGHT = """
import { connect, REMOVE, type InputOf, type TypedDatabase, type ValueOf } from "nuntwist";
import type { ResultOf } from "nuntwist";
import type { Schema } from "./schema.js";
const db: TypedDatabase<Schema> = connect<Schema>({ database: "app" });
declare const id: string;
declare const room: ValueOf<Schema, "rooms/*">;
const input: InputOf<Schema, "rooms/*"> = { name: "a", state: "open" };
(await db.get(`rooms/${id}`))?.by.id?.length;
(await db.get(`games/${id}`))?.length;
(await db.get(`games/${id.length}/score`))?.toFixed();
(await db.get(id)).anything;
(await db.get(`${id}/x`)).anything;
(await db.get(await db.add("rooms/", input)))?.seats.toFixed();
db.set(db.newKey(`seats/${id}/`), true);
db.set(`seats/${id}/${db.user}`, true, { ephemeral: true });
db.set("rooms/1", { ...room, name: "b" });
db.set("free", [1]);
db.merge("rooms/1", { state: null, tags: ["a"] });
db.merge(id, { any: 1 });
db.increment(`games/${id}/score`);
db.increment(id);
db.update(`rooms/${id}`, (old) => (old ? { ...old, state: "closed" } : REMOVE));
db.update("games/1/score", (old = 0) => old + 1);
db.removeMatching(`seats/${id}/*`);
db.query("rooms/*", { where: { name: "a", "by.id": id }, order_by: "at" });
db.query(id, { where: { any: 1 }, order_by: "any" });
db.count("ro*");
db.count("rooms/*", { where: { "tags[]": "red" } });
db.count(`rooms/${id}*`);
db.watch("rooms/*", (rooms) => rooms.get(id)?.at.toFixed(), (error) => error.kind);
db.watch(`rooms/${id}`, (found) => found?.name.length);
db.watch("rooms/*", { count: true }, (count) => count.toFixed());
db.watch("rooms/*", { where: { state: "open" }, last: 5 }, (rooms) => rooms.size);
db.listen("rooms/*", (key, message) => message.name);
db.transaction([{ key: `rooms/${id}`, value: input }, { op: "increment", key: "games/1/score" }]);
db.transaction([id].map((key) => ({ op: "remove", key })));
db.transaction([{ key: "games/1", value: "a" }, ...[id].map((key) => ({ key, value: 1 }))]);
(await db.call("sit", { room: id }))[0].toFixed();
db.call("leave");
const seatedUsers: ResultOf<Schema, "seated"> = ["ann"];
const takenSeats: ResultOf<Schema, "sit"> = [1];
(await db.readCall("seated", { room: id }))[0].length;
(await db.readCall("total")).toFixed();
db.watchPages("seats", { room: id }, { size: 5 }, ({ items }) => items[0].length);
db.watchPages("scores", { game: id }, {}, ({ items }) => items[0].toFixed());
db.watchCall("seated", { room: id }, (users, { fromCache }) => fromCache && users?.[0].length);
db.update("rooms/1", async (old) => old && { ...old, state: "open", tags: [id] });
db.update("rooms/1", (old) => ({ name: id, tags: [...(old?.tags ?? []), id] }));
db.transaction([{ op: "merge", key: `rooms/${id}`, value: { state: "open", tags: [id] } }]);
db.transaction([{ key: `seats/${id}/${db.user}`, value: true }, { op: "increment", key: id }]);
db.transaction([id].map((name) => ({ key: `rooms/${name}`, value: { name } })));
db.increment("free");
db.call("command", "key", 1);
"""

WRONG = """
db.get(`room/${id}`);
db.get(`rooms/${id}/x`);
db.get(id ? "rooms/1" : "room/1");
db.get("rooms/*");
db.remove(`seats/${id}`);
db.set("/rooms/1", input);
db.add("seats/", true);
db.removeMatching("seat/*");
db.watch(`rooms/${id}/*`, () => {});
(await db.get(`rooms/${id}`))?.title;
(await db.get(`rooms/${id}`)).name;
db.watch("rooms/*", (rooms) => rooms.get(id)?.title);
db.set(`rooms/${id}`, {});
db.set(`rooms/${id}`, { name: 1 });
db.set(`rooms/${id}`, { name: "a", title: "b" });
db.set(`rooms/${id}`, { name: "a", at: 1 });
db.set(`games/${id}/score`, "a");
db.add("rooms/", { name: "a", state: "shut" });
db.merge("rooms/1", { seats: 1 });
db.merge("rooms/1", { name: null });
db.merge("rooms/1", { tags: [1] });
db.increment(`games/${id}`);
db.update("rooms/1", (old) => ({ ...old, name: 1 }));
db.publish("games/1", 1);
db.query("rooms/*", { order_by: "name" });
db.query("seats/*", { where: { state: "open" } });
db.count("rooms/*", { where: { state: "shut" } });
db.count("rooms/*", { where: { name: "a" } });
db.count("rooms/*", { where: { "tags[]": 1 } });
db.watch("rooms/*", { where: { state: "open", name: "a" } }, () => {});
db.transaction([{ op: "remove", key: `room/${id}` }]);
db.transaction([{ key: `games/${id}`, value: 1 }, { key: "games/1/score", value: 1 }]);
db.transaction([{ key: `rooms/${id}`, value: { name: "a", at: 1 } }]);
db.transaction([{ op: "increment", key: `games/${id}` }]);
db.update("rooms/1", async (old) => old && { ...old, state: "shut" });
db.call("sitt", { room: id });
db.call("sit");
const wrongUsers: ResultOf<Schema, "seated"> = [1];
const wrongSeats: ResultOf<Schema, "sit"> = ["a"];
type Misspelt = ResultOf<Schema, "sitt">;
db.call("remind", { room: id });
db.readCall("feed");
db.call("seated", { room: id });
db.call("seated", id);
db.readCall("sit", { room: id });
db.readCall("seated");
db.watchPages("seated", { room: id }, {}, () => {});
db.watchPages("seats", {}, {}, () => {});
db.watchPages("scores", { room: id }, {}, () => {});
db.watchCall("leave", {}, () => {});
db.watchCall("seated", { room: 1 }, () => {});
db.watchCall("total", {}, (total) => total.toFixed());
db.call("sit", id);
db.call("sit", { room: 1 });
db.call("sit", { room: id, sead: 1 });
db.call("leave", { room: id });
(await db.call("sit", { room: id })).seat;
"""

WRAPPERS = """
import type { ArgumentsOf, QueryNameOf, TransactionNameOf } from "nuntwist";
import type { PagedArgumentsOf, PagedItemOf, PagedList, PagedNameOf } from "nuntwist";
import type { KeyOf, PatternOf, ViewOf } from "nuntwist";
function call<Name extends TransactionNameOf<Schema>>(
  name: Name, args: ArgumentsOf<Schema, Name>, signal?: AbortSignal,
): Promise<ResultOf<Schema, Name>> {
  return signal ? db.call(name, args, { signal }) : db.call(name, args);
}
function callOn<AnySchema, Name extends TransactionNameOf<AnySchema>>(
  database: TypedDatabase<AnySchema>, name: Name, args: ArgumentsOf<AnySchema, Name>,
): Promise<ResultOf<AnySchema, Name>> {
  return database.call(name, args);
}
function readCall<Name extends QueryNameOf<Schema>>(
  name: Name, args: ArgumentsOf<Schema, Name>,
): Promise<ResultOf<Schema, Name>> {
  return db.readCall(name, args);
}
function watchCall<Name extends QueryNameOf<Schema>>(
  name: Name, args: ArgumentsOf<Schema, Name>, show: (result?: ResultOf<Schema, Name>) => void,
) {
  return db.watchCall(name, args, show);
}
function watchPages<Name extends PagedNameOf<Schema>>(
  name: Name,
  args: PagedArgumentsOf<Schema, Name>,
  show: (list: PagedList<PagedItemOf<Schema, Name>>) => void,
) {
  return db.watchPages(name, args, {}, show);
}
function get<Key extends string>(
  key: KeyOf<Schema, Key>,
): Promise<ValueOf<Schema, Key> | undefined> {
  return db.get(key);
}
function set<Key extends string>(key: KeyOf<Schema, Key>, value: InputOf<Schema, Key>) {
  return db.set(key, value);
}
function watch<Key extends string>(
  pattern: PatternOf<Schema, Key>, show: (view: ViewOf<Schema, Key>) => void,
) {
  return db.watch(pattern, show);
}
const forward = (...parameters: Parameters<typeof db.call>) => db.call(...parameters);
(await call("sit", { room: id }))[0].toFixed();
(await callOn(db, "sit", { room: id }))[0].toFixed();
call("leave", {});
(await readCall("seated", { room: id }))[0].length;
watchCall("total", {}, (total) => total?.toFixed());
watchPages("scores", { game: id }, ({ items }) => items[0].toFixed());
(await get(`rooms/${id}`))?.name.length;
set(`rooms/${id}`, { name: "a" });
watch("rooms/*", (rooms) => rooms.get(id)?.at.toFixed());
"""

WRONG_IN_WRAPPERS = """
call("sitt", { room: id });
call("seated", { room: id });
call("sit", {});
call("sit", { room: id, sead: 1 });
(await call("sit", { room: id })).seat;
callOn(db, "sit", { room: 1 });
readCall("sit", { room: id });
(await readCall("total", {})).length;
watchCall("seated", { room: 1 }, () => {});
watchPages("seated", { room: id }, () => {});
watchPages("scores", { room: id }, () => {});
watchPages("scores", { game: id }, ({ items }) => items[0].length);
get(`room/${id}`);
get("rooms/*");
(await get(`rooms/${id}`))?.title;
set(`rooms/${id}`, { name: 1 });
watch("room/*", () => {});
watch("rooms/*", (rooms) => rooms.get(id)?.title);
<Name extends TransactionNameOf<Schema>>(name: Name) => db.call(name);
"""

RIGHT_IN_BINDINGS = """
import { createCollection } from "@tanstack/db";
import { useCall, usePages, useStatus, useUser, useWatch } from "nuntwist/react";
import { nuntwistCollectionOptions } from "nuntwist/tanstack";
import { NuntwistProvider } from "nuntwist/yjs";
import { Doc } from "yjs";
console.log(useStatus(db), useUser(db), new NuntwistProvider(db, "notes/1", new Doc()));
useWatch(id ? db : null, id ? `rooms/${id}` : null).data?.name.length;
useWatch(db, `seats/${id}/*`).data?.size;
useWatch(db, "rooms/*", { order_by: "at", keepPreviousData: true }).data?.get(id)?.at;
useWatch(db, "rooms/*", { count: true }).data?.toFixed();
useCall(db, "seated", id ? { room: id } : null, { keepPreviousData: true }).data?.[0].length;
usePages(db, "seats", id ? { room: id } : null).items[0].length;
usePages(db, id ? "scores" : null, { game: id }).items[0].toFixed();
useCall(db, id ? "total" : null).data?.toFixed();
const rooms = createCollection(nuntwistCollectionOptions({ db, pattern: "rooms/*" }));
rooms.insert({ id, name: "a" });
function useResult<Name extends QueryNameOf<Schema>>(
  name: Name, args: ArgumentsOf<Schema, Name> | null,
): ResultOf<Schema, Name> | undefined {
  return useCall(db, name, args).data;
}
function useItems<Name extends PagedNameOf<Schema>>(
  name: Name, args: PagedArgumentsOf<Schema, Name>,
): PagedItemOf<Schema, Name>[] {
  return usePages(db, name, args).items;
}
function useView<Key extends string>(pattern: PatternOf<Schema, Key>) {
  return useWatch(db, pattern).data;
}
useResult("seated", { room: id })?.[0].length;
useItems("scores", { game: id })[0].toFixed();
useView("rooms/*")?.get(id)?.at.toFixed();
"""

WRONG_IN_BINDINGS = """
useWatch(db, `room/${id}`);
usePages(db, "seats", { room: id }).items[0].toFixed();
usePages(db, "scores", { room: id });
useCall(db, "sit", { room: id });
useCall(db, "seated");
useCall(db, "seated", { room: 1 });
useCall(db, "total").data?.length;
useWatch(db, id ? `rooms/${id}` : null).data?.title;
useWatch(db, "rooms/*", { order_by: "name" });
nuntwistCollectionOptions({ db, pattern: "room/*" });
rooms.insert({ id, name: 1 });
useResult("seated", {});
useItems("scores", { game: id })[0].length;
useView(`rooms/${id}`)?.title;
"""


def refused(lines: str) -> str:
    """Put ``@ts-expect-error`` before each line, so that TypeScript fails if it accepts one."""
    return "".join(f"// @ts-expect-error\n{line}\n" for line in lines.strip().splitlines())


def compile_page(folder: Path, *, rules: str, functions: str, page: str) -> None:
    link_packages(folder)
    add_nuntwist(folder)
    (folder / "rules.toml").write_text(rules)
    (folder / "functions.py").write_text(functions)
    (folder / "page.mts").write_text(page)
    assert main(["types", str(folder)]) == 0
    run(folder, "node_modules/.bin/tsc", "--strict", "--noEmit", "--module", "preserve", "page.mts")


def test_the_types_of_the_npm_package_reject_each_invalid_call(tmp_path: Path) -> None:
    page = RIGHT + WRAPPERS + RIGHT_IN_BINDINGS
    page += refused(WRONG) + refused(WRONG_IN_WRAPPERS) + refused(WRONG_IN_BINDINGS)
    compile_page(tmp_path, rules=RULES, functions=FUNCTIONS, page=page)


def test_the_declarations_that_a_node_serves_reject_each_invalid_call(tmp_path: Path) -> None:
    (tmp_path / "served.d.ts").write_bytes(module_response(b"/nuntwist.d.ts")[0])
    page = (RIGHT + WRAPPERS).replace('"nuntwist"', '"./served.js"')
    page += refused(WRONG) + refused(WRONG_IN_WRAPPERS)
    compile_page(tmp_path, rules=RULES, functions=FUNCTIONS, page=page)


def test_the_guide_compiles(tmp_path: Path) -> None:
    guide = ROOT / "docs/guide/types.md"

    def code(language: str) -> str:
        examples = blocks(guide, language)
        assert examples
        return "".join(examples)

    page = code("ts").replace("../schema.js", "./schema.js")
    compile_page(tmp_path, rules=code("toml"), functions=code("python"), page=page)
