// The notice above a view that may be out of date. It names the other nodes of the replica set.

import { h } from "./ui/dom.js";
import { moment } from "./ui/time.js";
import { notice } from "./ui/ui.js";

/** @import { Member } from "./admin/node.js" */

/** Return the likely URL of another node's console. Nodes know only each other's TCP addresses, so
 * there is one only if they differ in the host alone, and the page has named its node's host.
 * @param {string} page the URL of this console @param {string} own @param {string} other */
export function consoleUrl(page, own, other) {
  const [ownHost, ownPort] = own.split(/:(?=\d+$)/);
  const [otherHost, otherPort] = other.split(/:(?=\d+$)/);
  const url = new URL(page);
  if (url.hostname !== ownHost || ownPort !== otherPort) return undefined;
  url.hostname = otherHost;
  return url.href;
}

/** Name the other nodes, with links where possible. @param {Member[]} replicas */
function otherNodes(replicas) {
  const own = replicas.find((member) => member.is_self)?.address ?? "";
  const others = replicas.filter((member) => !member.is_self);
  if (!others.length) return undefined;
  const names = others.flatMap(({ address }, place) => {
    const href = consoleUrl(location.href, own, address);
    const name = h("code", {}, address);
    return [place > 0 && ", ", href ? h("a", { href, target: "_blank" }, name) : name];
  });
  const advice = ". Each serves /console on its HTTP port.";
  return h("p", {}, "The other nodes have the TCP addresses ", names, advice);
}

/** Make the notice.
 * @param {string} cause a sentence @param {number} since in seconds since 1970
 * @param {Member[]} replicas the nodes of the replica set, as last reported */
export const outdatedNotice = (cause, since, replicas) =>
  notice(
    "warn",
    h("strong", {}, `This view may be out of date since ${moment(since)}. `),
    cause,
    otherNodes(replicas),
  );
