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
    replaces: boolean;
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
 * @property {boolean} replaces Whether the write ignores the old value, and by default clears the
 *   key's lifetime.
 * @property {(before: any, operation: Operation) => any} apply Predicts the new value; undefined
 *   stands for a missing key. */
/** @type {Map<string, WriteKind>} */
export declare const WRITE_KINDS: Map<string, WriteKind>;
/** Return the kind of an operation; undefined for another request, such as a plugin's command.
 * @param {{op?: string}} operation */
export declare const writeKindOf: ({ op }: {
    op?: string;
}) => WriteKind | undefined;
/** Throw `invalid` if an operation of a transaction has an unknown `op`, an unknown option, a
 * missing argument or a wrong type.
 * @param {any} operation */
export declare const checkOperation: (operation: any) => void;
