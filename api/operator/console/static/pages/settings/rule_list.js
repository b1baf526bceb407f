// Edits one rule of a configuration that the server replaces as a whole, such as the lifecycle rules of a bucket. The
// change is applied to the current configuration, so the rules that others have added or changed meanwhile are kept.

import { html } from "../../vendor/preact.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { Problem } from "../../parts/fields.js";

const GONE = "This rule was removed or replaced elsewhere. Saving adds it again.";

// `load` returns the configuration with its version, and `rulesOf` the rules in that. `save(rules, loaded)` stores the rules
// on the condition that the version is still current. `find(rules, rule)` returns the current state of a rule.
export function ruleList({ load, rulesOf, save, notice, find = (rules, { ID }) => rules.find((rule) => rule.ID === ID) }) {
  const current = (loaded, rule) => rule && find(rulesOf(loaded), rule);

  // Saves the rules with `change(current, rules)` in place of `rule`. `change` returns null to remove the rule.
  function replace(loaded, rule, change) {
    const rules = rulesOf(loaded);
    const before = rule && find(rules, rule);
    const after = change(before, rules);
    return save((before ? rules.map((one) => (one === before ? after : one)) : [...rules, after]).filter(Boolean), loaded);
  }

  // Opens the form for `rule`, or for a new rule like `blank` if `rule` is null. `ruleOf(draft, before, rules)` builds the rule.
  const edit = (rule, { blank, fields, ruleOf, ...form }) => openForm({
    load,
    edited: (loaded) => current(loaded, rule),
    fields: (loaded) => html`${rule && !current(loaded, rule) && html`<${Problem} kind="warn" text=${GONE} />`}${fields(current(loaded, rule) ?? rule ?? blank)}`,
    onSubmit: (draft, loaded) => replace(loaded, rule, (before, rules) => ruleOf(draft, before ?? rule ?? blank, rules)),
    notice,
    ...form,
  });

  // Asks, and then replaces `rule` with `change(current)`.
  const confirm = (rule, change, question) => openConfirm({
    async onSubmit() {
      const loaded = await load();
      if (!current(loaded, rule)) throw new Error("This rule was removed or replaced elsewhere.");
      await replace(loaded, rule, change);
    },
    notice,
    ...question,
  });

  return { edit, confirm, remove: (rule, text) => confirm(rule, () => null, { title: "Remove the rule", action: "Remove", text }) };
}
