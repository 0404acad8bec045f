// The patterns are relative to the root of the tree, where tests/suites/lint.sh runs ESLint.

const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  {
    files: ["server/**/*.js"],
    languageOptions: { globals: globals.browser },
    // Names from users must stay text, so the page never parses a string as HTML.
    rules: {
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML"].map((property) => ({ property })),
      ],
    },
  },
  {
    files: ["tests/**/*.js"],
    // The functions that are passed to `evaluate` run in the browser.
    languageOptions: { sourceType: "commonjs", globals: { ...globals.node, document: "readonly" } },
  },
];
