import type { Operation } from "./nuntwist.js";
export type WriteKind = {
    /**
     * The field from which the node computes the new value. A kind
     * without one stores no value, and so takes no lifetime either.
     */
    argument?: "value" | "by";
    /**
     * Whether the write ignores the old value, and by default clears the
     * key's lifetime.
     */
    replaces?: boolean;
    /**
     * Whether its value is a merge patch, which needs an existing key, and
     * in which null removes a field.
     */
    isPatch?: boolean;
    /**
     * Whether the write adds to the old value, and so is not
     * idempotent. With `keep_ttl`, it does not restart a running TTL.
     */
    accumulates?: boolean;
    /**
     * Whether the response includes the new value. A kind that
     * accumulates needs it, because the client may not know the old value.
     */
    showsValue?: boolean;
    /**
     * Predicts the new value; undefined
     * stands for a missing key.
     */
    apply: (before: any, operation: Operation) => any;
};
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
export declare const WRITE_KINDS: Map<string, WriteKind>;
/** Return the kind of an operation; undefined for another request, such as a plugin's command.
 * @param {{op?: string}} operation */
export declare const writeKindOf: ({ op }: {
    op?: string;
}) => WriteKind | undefined;
/** Whether an operation is not idempotent. @param {{op?: string}} operation */
export declare const accumulates: (operation: {
    op?: string;
}) => boolean | undefined;
/** Whether an operation removes the file of its key, and keeps the key.
 * @param {{op?: string, value?: any}} operation */
export declare const removesFile: (operation: {
    op?: string;
    value?: any;
}) => boolean | undefined;
/** Throw `invalid` if an operation of a transaction has an unknown `op`, an unknown option, a
 * missing argument or a wrong type.
 * @param {any} operation */
export declare const checkOperation: (operation: any) => void;
