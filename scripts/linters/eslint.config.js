import js from "@eslint/js";
import globals from "globals";

export default [
  // scripts/lint chooses the files, and some of them have no extension.
  { files: [() => true], ...js.configs.recommended },
  {
    languageOptions: { globals: globals.node },
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: { eqeqeq: "error", "max-lines-per-function": ["error", 70], "no-var": "error", "prefer-const": "error" },
  },
  // The simulator's page runs in a browser, as do the functions that its tests send there.
  { files: ["**/page/**"], languageOptions: { globals: globals.browser } },
];
