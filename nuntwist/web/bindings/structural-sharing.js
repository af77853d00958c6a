// Keeps the identity of the unchanged parts of a hook's result, for `React.memo`.

/** The JSON text that each object had when it was handed to the application.
 * @type {WeakMap<object, string>} */
const originalTexts = new WeakMap();
/** The entries that each Map had when it was handed to the application. Two arrays are much faster
 * to make than a copy of the Map.
 * @type {WeakMap<Map<string, any>, {keys: string[], values: any[]}>} */
const originalEntries = new WeakMap();

/** @param {unknown} value @returns {value is Record<string, any>} */
const isContainer = (value) => typeof value === "object" && value !== null;

/** Whether any value has exactly the content of a JSON value.
 * @param {any} value @param {any} json @returns {boolean} */
function hasContent(value, json) {
  if (!isContainer(json) || !isContainer(value)) return value === json;
  const names = Object.keys(json);
  return (
    Object.getPrototypeOf(value) === Object.getPrototypeOf(json) &&
    Object.keys(value).length === names.length &&
    names.every((name) => hasContent(value[name], json[name]))
  );
}

/** Group objects by their original text. `pop` returns the first one of a group.
 * @param {unknown[]} values */
function byOriginalText(values) {
  /** @type {Map<string | undefined, object[]>} */
  const groups = new Map();
  for (const value of values.filter(isContainer).reverse()) {
    const text = originalTexts.get(value);
    const group = groups.get(text) ?? [];
    group.push(value);
    groups.set(text, group);
  }
  return groups;
}

/**
 * Replace each object or array in a new result with an equal one from the previous result, at the
 * same depth but in any place. One that the application has modified is never used, even if it now
 * equals the new one, because a memoised component has rendered its old content.
 * @template T
 * @param {unknown} previous what the last call has returned
 * @param {T} next a JSON value, which is changed in place
 * @returns {T}
 */
export function shareUnchanged(previous, next) {
  const root = { next };
  /** The new objects whose fields are compared next. @type {Record<string, any>[]} */
  let parents = [root];
  let candidates = [previous];
  // Go level by level, so that no part of a reused object is also used elsewhere.
  while (parents.length) {
    const unused = byOriginalText(candidates);
    const changed = [];
    for (const parent of parents) {
      for (const [name, part] of Object.entries(parent)) {
        if (!isContainer(part)) continue;
        const text = JSON.stringify(part);
        const equals = unused.get(text) ?? [];
        if (hasContent(equals.at(-1), part)) {
          parent[name] = equals.pop();
        } else {
          originalTexts.set(part, text);
          changed.push(part);
        }
      }
    }
    candidates = [...unused.values()].flatMap((group) => group.reverse().flatMap(Object.values));
    parents = changed;
  }
  return root.next;
}

/** Record the content of a watch's result, before the application can modify it.
 * @param {any} data */
function recordOriginal(data) {
  if (data instanceof Map) {
    const values = [...data.values()];
    originalEntries.set(data, { keys: [...data.keys()], values });
    values.forEach(recordOriginal);
  } else if (isContainer(data) && !originalTexts.has(data)) {
    originalTexts.set(data, JSON.stringify(data));
  }
}

/** Copy the data of one hook for another, as it was before the application could modify it.
 * @param {any} data @returns {any} */
export function copyOfData(data) {
  const entries = originalEntries.get(data);
  if (entries) {
    const copies = entries.values.map(copyOfData);
    return new Map(entries.keys.map((key, index) => [key, copies[index]]));
  }
  const text = originalTexts.get(data);
  return text ? shareUnchanged(undefined, JSON.parse(text)) : data;
}

/** Return a function like `shareUnchanged` for the results of one watch. The client keeps their
 * values' identity itself, so only the copies with which the hook has started must be kept. */
export function shareInherited() {
  /** The inherited copy of each value of the first result. @type {WeakMap<object, object>} */
  const copies = new WeakMap();
  let isFirst = true;
  let hasCopies = false;
  /** @param {any} inherited @param {any} value */
  function valueFor(inherited, value) {
    if (isFirst && isContainer(value) && hasContent(inherited, value)) {
      copies.set(value, inherited);
      hasCopies = true;
    }
    return copies.get(value) ?? value;
  }
  return (/** @type {any} */ previous, /** @type {any} */ next) => {
    if (!(next instanceof Map)) next = valueFor(previous, next);
    else if (previous && (isFirst || hasCopies)) {
      for (const [key, value] of next) next.set(key, valueFor(previous.get(key), value));
      if (isFirst && hasContent([...previous], [...next])) next = previous;
    }
    isFirst = false;
    recordOriginal(next);
    return next;
  };
}
