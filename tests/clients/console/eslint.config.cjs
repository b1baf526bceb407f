// The rules for the console's scripts. lint.py installs the packages, and names their folder in NODE_PATH.

const js = require("@eslint/js");
const globals = require("globals");

// Names such as `name`, `status` and `open` are left out, so that a forgotten variable is not taken for the window's.
const CONFUSABLE = ["close", "event", "find", "focus", "length", "name", "open", "origin", "parent", "self", "status", "stop", "top"];
const browser = Object.fromEntries(Object.entries(globals.browser).filter(([name]) => !CONFUSABLE.includes(name)));

module.exports = [
  { ignores: ["**/vendor/**"] },
  js.configs.recommended,
  {
    languageOptions: { globals: { ...browser, uPlot: "readonly" } },
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: {
      "array-callback-return": "error",
      eqeqeq: "error",
      "no-duplicate-imports": "error",
      "no-unused-vars": ["error", { ignoreRestSiblings: true }],
      "no-var": "error",
      "prefer-const": "error",
    },
  },
];
