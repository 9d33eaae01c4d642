import js from "@eslint/js";
import globals from "globals";

const PAGE = "src/broker/node/ops/page/web/*.js";

export default [
  js.configs.recommended,
  { rules: { eqeqeq: "error", "no-var": "error", "prefer-const": "error" } },
  { ignores: [PAGE], languageOptions: { globals: globals.node } },
  // The tests of the page have functions that run in the browser.
  { files: [PAGE, "tests/clients/browser/page*.js"], languageOptions: { globals: globals.browser } },
];
