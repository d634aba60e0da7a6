// The pages are written for GitHub. These rules give their tabs, diagrams and links the form that the site needs.

import { existsSync } from "node:fs";
import { posix } from "node:path";
import type { MarkdownEnv, MarkdownRenderer } from "vitepress";
import { tabsMarkdownPlugin } from "vitepress-plugin-tabs";

export const PAGES = "pages";

export function asIndex(path: string): string {
  return path.replace("README.md", "index.md");
}

export function adaptMarkdown(markdown: MarkdownRenderer): void {
  // VitePress has its own, older copy of the types of markdown-it.
  tabsMarkdownPlugin(markdown as unknown as Parameters<typeof tabsMarkdownPlugin>[0]);
  markdown.core.ruler.before("block", "github", (state) => {
    state.src = withTabs(withSiteLinks(state.src, state.env as MarkdownEnv));
  });

  const { rules } = markdown.renderer;
  const { escapeHtml } = markdown.utils;
  const renderCode = rules.fence!;
  rules.fence = (tokens, index, ...rest) =>
    tokens[index].info === "mermaid"
      ? `<Diagram source="${escapeHtml(tokens[index].content)}" />`
      : renderCode(tokens, index, ...rest);
  // Without v-pre, Vue would evaluate {{ … }}.
  rules.code_inline = (tokens, index) => `<code v-pre>${escapeHtml(tokens[index].content)}</code>`;
}

/**
 * Adjacent `<details>` become tabs if the first one is open. All groups share one key, so a reader chooses a language only once.
 * Other `<details>` stay folded.
 */
function withTabs(source: string): string {
  const openGroup = /^<details open>.*?^<\/details>$(?!\n<details>)/gms;
  return source
    .replace(openGroup, (group) => group.replace(/^<\/details>\n<details><summary>(.+)<\/summary>$/gm, "== $1"))
    .replace(/^<details open><summary>(.+)<\/summary>$/gm, ":::tabs key:language\n== $1")
    .replace(/^<details><summary>(.+)<\/summary>$/gm, "::: details $1")
    .replace(/^<\/details>$/gm, ":::");
}

/** A link to a file that is not part of the site leads to the repository. */
function withSiteLinks(source: string, page: MarkdownEnv): string {
  const codeOrLink = /```.*?```|\[([^[\]]*)\]\(([^:#)]+)(#[^)]*)?\)/gs;
  return source.replace(codeOrLink, (code, text: string, target: string | undefined, anchor: string = "") => {
    if (target === undefined) return code;
    const path = posix.join(posix.dirname(page.relativePath), target);
    if (posix.extname(path) && existsSync(`${PAGES}/${path}`)) return `[${text}](./${asIndex(target)}${anchor})`;
    const repository = process.env.SOURCE_URL;
    return repository ? `[${text}](${repository}/${path}${anchor})` : `${text} (\`${path}\`)`;
  });
}
