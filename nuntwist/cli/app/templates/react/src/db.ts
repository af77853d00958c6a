import { connect } from "nuntwist";
import type { Schema } from "../schema";

// `nun-db dev` and `nun-db types` write the schema from rules.toml and functions.py.
export const db = connect<Schema>({ database: "app" });

// Reload the page after an edit of this file. A hot update would leave the old connection open.
import.meta.hot?.accept(() => location.reload());
