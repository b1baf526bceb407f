// Says in plain words what a statement of a policy means. Only the server decides what it does.

const ACTIONS = [
  [/^\*$|^s3:\*$/i, "do everything"],
  [/^s3:GetObject(Version)?$/i, "read objects"],
  [/^s3:PutObject$/i, "store objects"],
  [/^s3:DeleteObject$/i, "delete objects"],
  [/^s3:DeleteObjectVersion$/i, "delete versions for good"],
  [/^s3:ListBucket(Versions)?$/i, "list names"],
  [/^s3:Get\*$/i, "read everything"],
  [/^s3:List\*$/i, "list everything"],
];

const list = (value) => [value ?? []].flat();

function joined(items) {
  const unique = [...new Set(items)];
  return unique.length < 2 ? unique.join("") : `${unique.slice(0, -1).join(", ")} and ${unique.at(-1)}`;
}

const named = (arn) => arn.replace(/^arn:aws:iam::(\d+):root$/, "account $1").replace(/^.*:user\/(.*\/)?/, "");

function who(principal) {
  if (principal === "*") return "Everybody";
  const names = Object.values(principal).flatMap(list);
  return names.includes("*") ? "Everybody" : joined(names.map(named));
}

const action = (name) => ACTIONS.find(([pattern]) => pattern.test(name))?.[1] ?? name.replace(/^s3:/i, "");

function place(arn) {
  const name = arn.replace(/^arn:aws:s3:::/, "");
  if (name === "*") return "all buckets";
  if (!name.includes("/")) return name;
  return name.endsWith("/*") ? `everything in ${name.slice(0, -2)}` : name;
}

// One sentence. `statement` is one of a valid policy.
export function inWords(statement) {
  const { Effect, Principal, NotPrincipal, Action, NotAction, Resource, NotResource, Condition } = statement;
  const subject = Principal ? who(Principal) : NotPrincipal ? `Everybody but ${who(NotPrincipal)}` : "The user";
  const verb = Effect === "Deny" ? "may not" : "may";
  const what = NotAction ? `do everything but ${joined(list(NotAction).map(action))}` : joined(list(Action).map(action));
  const where = NotResource ? `everywhere but ${joined(list(NotResource).map(place))}` : joined(list(Resource).map(place));
  const when = Condition ? `, if ${joined(Object.entries(Condition).flatMap(([test, keys]) => Object.entries(keys).map(([key, value]) => `${key} ${test} ${list(value).join(" or ")}`)))}` : "";
  return `${subject} ${verb} ${what}${where && ` – ${where}`}${when}.`;
}

// The sentences of a document, [] if it is not JSON yet.
export function sentences(document) {
  try {
    return list(JSON.parse(document).Statement).map((statement) => ({ text: inWords(statement), denies: statement.Effect === "Deny" }));
  } catch {
    return [];
  }
}
