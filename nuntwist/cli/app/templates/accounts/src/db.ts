import { Accounts } from "nuntwist/accounts";
import type { Schema } from "../schema";

// `nun-db dev` and `nun-db types` write the schema from rules.toml and functions.py.
export const accounts = new Accounts<Schema>({ database: "app" });
export const { db } = accounts;

// Reload the page after an edit of this file. A hot update would leave the old connection open.
import.meta.hot?.accept(() => location.reload());
