// What the client knows about each kind of write. A test compares it with the node's table.

import { invalid } from "./errors.js";
import { checked, CONDITIONS, merged, refusePattern, WRITE_OPTIONS } from "./values.js";

/** @import { Operation } from "./nuntwist.js" */
/** One kind of write.
 * @typedef {object} WriteKind
 * @property {"value" | "by"} [argument] The field from which the node computes the new value. A kind
 *   without one stores no value, and so takes no lifetime either.
 * @property {boolean} [replaces] Whether the write ignores the old value, and by default clears the
 *   key's lifetime.
 * @property {boolean} [isPatch] Whether its value is a merge patch, which needs an existing key, and
 *   in which null removes a field.
 * @property {boolean} [accumulates] Whether the write adds to the old value, and so is not
 *   idempotent. With `keep_ttl`, it does not restart a running TTL.
 * @property {boolean} [showsValue] Whether the response includes the new value. A kind that
 *   accumulates needs it, because the client may not know the old value.
 * @property {(before: any, operation: Operation) => any} apply Predicts the new value; undefined
 *   stands for a missing key. */

/** @type {Map<string, WriteKind>} */
export const WRITE_KINDS = new Map(
  Object.entries(
    /** @type {Record<string, WriteKind>} */ ({
      set: { argument: "value", replaces: true, apply: (_, { value }) => value },
      merge: {
        argument: "value",
        isPatch: true,
        // The node refuses to merge into a missing key.
        apply: (before, { value }) => (before === undefined ? before : merged(before, value)),
      },
      increment: {
        argument: "by",
        accumulates: true,
        showsValue: true,
        apply: (before = 0, { by = 1 }) => (Number.isInteger(before) ? before + by : before),
      },
      remove: { replaces: true, apply: () => {} },
      check: { apply: (before) => before },
    }),
  ),
);

/** Return the kind of an operation; undefined for another request, such as a plugin's command.
 * @param {{op?: string}} operation */
export const writeKindOf = ({ op = "set" }) => WRITE_KINDS.get(op);

/** Whether an operation is not idempotent. @param {{op?: string}} operation */
export const accumulates = (operation) => writeKindOf(operation)?.accumulates;

/** Whether an operation removes the file of its key, and keeps the key.
 * @param {{op?: string, value?: any}} operation */
export const removesFile = (operation) =>
  operation.value?.file === null && writeKindOf(operation)?.isPatch;

/** Throw `invalid` if an operation of a transaction has an unknown `op`, an unknown option, a
 * missing argument or a wrong type.
 * @param {any} operation */
export const checkOperation = (operation) => {
  const { op, key, value } = operation ?? {};
  const kind = writeKindOf({ op });
  if (!kind) throw invalid("op", `cannot be ${op}`);
  if (op === "remove") refusePattern(key, "removeMatching");
  const options = kind.argument ? `${kind.argument} ${WRITE_OPTIONS}` : CONDITIONS;
  checked(kind.argument === "value" ? { key, value } : { key }, operation, `op key ${options}`);
};
