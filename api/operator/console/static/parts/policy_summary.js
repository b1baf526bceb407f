// Summarizes policy statements in plain English. The summary is only for display; the server evaluates the policy.

const ACTIONS = [
  [/^\*$|^s3:\*$/i, "do everything"],
  [/^s3:GetObject(Version)?$/i, "read objects"],
  [/^s3:PutObject$/i, "write objects"],
  [/^s3:DeleteObject$/i, "delete objects"],
  [/^s3:DeleteObjectVersion$/i, "permanently delete versions"],
  [/^s3:ListBucket(Versions)?$/i, "list objects"],
  [/^s3:Get\*$/i, "read everything"],
  [/^s3:List\*$/i, "list everything"],
];

const toArray = (value) => [value ?? []].flat();

function joinWithAnd(items) {
  const unique = [...new Set(items)];
  return unique.length < 2 ? unique.join("") : `${unique.slice(0, -1).join(", ")} and ${unique.at(-1)}`;
}

const principalName = (arn) => arn.replace(/^arn:aws:iam::(\d+):root$/, "account $1").replace(/^.*:user\/(.*\/)?/, "");

function describePrincipal(principal) {
  if (principal === "*") return "Anyone";
  const names = Object.values(principal).flatMap(toArray);
  return names.includes("*") ? "Anyone" : joinWithAnd(names.map(principalName));
}

const describeAction = (name) => ACTIONS.find(([pattern]) => pattern.test(name))?.[1] ?? name.replace(/^s3:/i, "");

function describeResource(arn) {
  const name = arn.replace(/^arn:aws:s3:::/, "");
  if (name === "*") return "all buckets";
  if (!name.includes("/")) return name;
  return name.endsWith("/*") ? `everything in ${name.slice(0, -2)}` : name;
}

// Returns a one-sentence summary of a statement from a valid policy.
export function summarizeStatement(statement, holder = "The user") {
  const { Effect, Principal, NotPrincipal, Action, NotAction, Resource, NotResource, Condition } = statement;
  const subject = Principal ? describePrincipal(Principal) : NotPrincipal ? `Anyone except ${describePrincipal(NotPrincipal)}` : holder;
  const verb = Effect === "Deny" ? "may not" : "may";
  const what = NotAction ? `do everything except ${joinWithAnd(toArray(NotAction).map(describeAction))}` : joinWithAnd(toArray(Action).map(describeAction));
  const where = NotResource ? `everywhere except ${joinWithAnd(toArray(NotResource).map(describeResource))}` : joinWithAnd(toArray(Resource).map(describeResource));
  const when = Condition ? `, if ${joinWithAnd(Object.entries(Condition).flatMap(([test, keys]) => Object.entries(keys).map(([key, value]) => `${key} ${test} ${toArray(value).join(" or ")}`)))}` : "";
  return `${subject} ${verb} ${what}${where && ` – ${where}`}${when}.`;
}

// Returns a summary of each statement in a policy document, or [] if the document is not valid JSON. `holder` is
// the subject of a statement that has no principal.
export function summarizePolicy(document, holder) {
  try {
    return toArray(JSON.parse(document).Statement).map((statement) => ({ text: summarizeStatement(statement, holder), denies: statement.Effect === "Deny" }));
  } catch {
    return [];
  }
}
