// Runs axe-core in both themes and at both widths.
/* global axe, document */

import fs from "node:fs";
import { require } from "./support.mjs";

const AXE = fs.readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const ALL_RULES = { rules: { "target-size": { enabled: true } } };
// Only these rules depend on the combination of theme and width.
const VISUAL_RULES = { runOnly: ["color-contrast", "link-in-text-block", "target-size"] };
const LOOKS = [
  ["light", 1440, ALL_RULES],
  ["dark", 1440, VISUAL_RULES],
  ["dark", 390, ALL_RULES],
  ["light", 390, VISUAL_RULES],
];

/** Returns the findings for the current state of a page. */
export async function findings(page) {
  const found = [];
  await page.evaluate(AXE);
  for (const [colorScheme, width, rules] of LOOKS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    const lines = await page.evaluate(async (rules) => {
      const { violations } = await axe.run({ ...rules, resultTypes: ["violations"], preload: false });
      const boxes = [...document.querySelectorAll("html, dialog[open]")];
      return [
        ...violations.map(({ id, nodes: [first] }) => `${id} at ${first.target}: ${first.failureSummary}`),
        ...boxes.filter((box) => box.scrollWidth > box.clientWidth).map((box) => `${box.localName} scrolls sideways`),
      ];
    }, rules);
    found.push(...lines.map((line) => `${colorScheme}, ${width} px: ${line}`));
  }
  return found;
}
