// The views of the console, in the order of the navigation. To add one, add it to VIEWS.

import { accessView } from "./admin/access.js";
import { connectView } from "./admin/connect.js";
import { dataView } from "./data/data.js";
import { databasesView } from "./admin/databases.js";
import { functionsView } from "./functions/functions.js";
import { liveView } from "./data/live.js";
import { nodeView } from "./admin/node.js";

/** What a view gets when it is shown.
 * @typedef {object} Context
 * @property {HTMLElement} root The view fills this element, and begins with a `heading`.
 * @property {import("./session.js").Session} session
 * @property {string} database The name of the chosen database; it is empty if there is none.
 * @property {import("../nuntwist.js").Database} db The admin's connection to the chosen database
 *   if the view `needsDatabase`, and otherwise to `$admin`.
 * @property {URLSearchParams} params The query parameters in the URL's fragment.
 * @property {AbortSignal} signal It is aborted when the view is left.
 * @property {(view: string, params?: Record<string, string>) => string} link Makes the address of
 *   a view of the same database. Empty parameters are left out. */
/** @typedef {object} View
 * @property {string} name The address is `#/NAME?db=DATABASE&…`.
 * @property {string} title
 * @property {import("./ui/dom.js").Icon} icon
 * @property {boolean} needsDatabase
 * @property {(context: Context) => void | Promise<void> | ((params: URLSearchParams) => void)} show
 *   If it returns a function, that is called when only the parameters change. Otherwise the view
 *   is shown anew. */

/** @type {View[]} */
export const VIEWS = [
  dataView,
  liveView,
  accessView,
  functionsView,
  connectView,
  databasesView,
  nodeView,
];
