// Finds the links in a message. As on GitHub, a link keeps the brackets that it has opened, but not
// the punctuation of the sentence around it.
import type { ReactNode } from "react";

const CANDIDATE = /https?:\/\/[^\s<>"`“”‘«»…。、，！？（）「」]+/i;
const FINAL_PUNCTUATION = ".,:;!?*~'’([{";
const OPENING: Record<string, string> = { ")": "(", "]": "[", "}": "{" };

/** Return the length of the URL with which a text begins. */
function lengthOfUrl(text: string) {
  const open: string[] = [];
  let length = 0;
  for (let index = 0; index < text.length; index++) {
    const letter = text[index];
    if ("([{".includes(letter)) open.push(letter);
    if (letter in OPENING && open.pop() !== OPENING[letter]) break;
    if (!FINAL_PUNCTUATION.includes(letter)) length = index + 1;
  }
  return length;
}

export function withLinks(text: string) {
  const parts: ReactNode[] = [];
  let rest = text;
  for (let found = CANDIDATE.exec(rest); found; found = CANDIDATE.exec(rest)) {
    const url = found[0].slice(0, lengthOfUrl(found[0]));
    const hasHost = !url.endsWith("://");
    parts.push(rest.slice(0, found.index));
    parts.push(hasHost ? <a key={parts.length} href={url} target="_blank" rel="noreferrer">{url}</a> : url);
    rest = rest.slice(found.index + url.length);
  }
  return [...parts, rest];
}
