// Asks before the user loses something that exists only on the screen, such as a draft or a new secret.

import { useLayoutEffect, useRef } from "../vendor/preact.js";

const guards = new Set();

// Guards the element in the ref `element`. `getQuestion` returns the question to ask before the element disappears, or
// nothing if the user would lose nothing.
export function useGuard(element, getQuestion) {
  const guard = useRef({ element }).current;
  guard.getQuestion = getQuestion;
  useLayoutEffect(() => {
    guards.add(guard);
    return () => guards.delete(guard);
  }, []);
}

// Returns the question of the first guard within the element `scope` that has one.
export const findQuestion = (scope = document) => [...guards].map(({ element, getQuestion }) => scope.contains(element.current) && getQuestion()).find(Boolean);

// Returns whether the content of `scope` may disappear. It asks the user if something would be lost.
export function mayDrop(scope) {
  const question = findQuestion(scope);
  return !question || confirm(question);
}

addEventListener("beforeunload", (event) => {
  if (findQuestion()) event.preventDefault();
});
