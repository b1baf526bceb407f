// Determines which pages the session may use. Each hook returns a predicate on page names, which is false until the
// server has responded.

import { callIam, getter, queryString } from "./api.js";
import { useLoaded } from "./fields.js";

// Returns a function that loads { pages, actions, versioning, keeps_past } for a folder (api/operator/console/navigation.py).
export const offersOf = (bucket, prefix) => getter(`/offers${queryString({ bucket, prefix })}`);

// Checks the pages of a bucket.
export function useAllowedBucketPages(session, bucket, prefix) {
  const { data } = useLoaded((signal) => !session.root && offersOf(bucket, prefix)(signal), [bucket, prefix]);
  return (page) => session.root || Boolean(data?.pages.includes(page));
}

// Checks the pages that need an IAM list action to load. `lists` maps each such page to its action.
export function useAllowedIamPages(session, lists) {
  const refusal = ([page, action]) => callIam(action, { MaxItems: "1" }).then(() => "", (error) => (error.code === "AccessDenied" ? page : ""));
  const { data: refused } = useLoaded(() => !session.root && Promise.all(Object.entries(lists).map(refusal)), []);
  return (page) => session.root || !(page in lists) || Boolean(refused && !refused.includes(page));
}
