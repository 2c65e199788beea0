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
  // The pages of the simulator and the console run in a browser, as do the functions that their tests send there.
  { files: ["**/page/**"], languageOptions: { globals: globals.browser } },
];
