// Which pages the session may use. Each hook returns a test for the name of a page, which fails until the answer is known.

import { call, iam, query } from "./api.js";
import { useLoaded } from "./fields.js";

// The pages of a bucket (api/operator/console/offers.py).
export function useOffers(session, bucket, prefix) {
  const { data } = useLoaded((signal) => !session.root && call("GET", `/offers${query({ bucket, prefix })}`, undefined, { signal }), [bucket, prefix]);
  return (page) => session.root || Boolean(data?.pages.includes(page));
}

// The pages that begin with a list of IAM. `lists` has the action of each page.
export function useIamOffers(session, lists) {
  const refusal = ([page, action]) => iam(action, { MaxItems: "1" }).then(() => "", (error) => (error.code === "AccessDenied" ? page : ""));
  const { data: refused } = useLoaded(() => !session.root && Promise.all(Object.entries(lists).map(refusal)), []);
  return (page) => session.root || !(page in lists) || Boolean(refused && !refused.includes(page));
}
