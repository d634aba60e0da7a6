import { readFileSync } from "node:fs";
import { posix } from "node:path";
import { slug } from "github-slugger";
import { type DefaultTheme, defineConfig } from "vitepress";
import { adaptMarkdown, asIndex, PAGES } from "./markdown";

/** Pages for maintainers would bury the answers for users. */
const NOT_SEARCHED = /^(docs\/internals|proto|benches|ARCHITECTURE|CONTRIBUTING|CHANGELOG)/;

/**
 * The index of the manual is also the navigation. Each heading or `<summary>` above a list is a group, and each list item begins
 * with a page. As in the index, only the first group is unfolded.
 */
function sidebar(): DefaultTheme.SidebarItem[] {
  const sections = readFileSync(`${PAGES}/docs/README.md`, "utf8").split(/^## |^<details><summary>/m).slice(1);
  const groups = sections.map((section, index) => ({
    text: section.slice(0, section.search(/<\/summary>|\n/)),
    collapsed: index > 0,
    items: [...section.matchAll(/^(?:-|\d+\.) \[(.+?)\]\((.+?)\)/gm)].map(([, text, page]) => ({
      text,
      link: posix.join("/docs", asIndex(page)),
    })),
  }));
  return groups.filter((group) => group.items.length > 0);
}

export default defineConfig({
  title: "Durahub",
  description: "A self-hosted scheduler for durable orchestrations",
  base: process.env.SITE_BASE || "/",
  srcDir: PAGES,
  outDir: "html",
  rewrites: asIndex,
  ignoreDeadLinks: "localhostLinks",
  head: [["link", { rel: "icon", href: "data:," }]],
  // Otherwise each page would download all kinds of diagram.
  transformHtml: (html) => html.replace(/<link rel="modulepreload" href="[^"]*\/chunks\/(?!framework|theme)[^>]*>/g, ""),
  vite: { build: { chunkSizeWarningLimit: 2000 } },
  markdown: {
    // Alerts and error messages use the anchors of GitHub.
    anchor: { slugify: (heading) => slug(heading) },
    attrs: { disable: true },
    theme: { light: "github-light-high-contrast", dark: "github-dark-default" },
    config: adaptMarkdown,
  },
  themeConfig: {
    nav: [
      { text: "Tutorial", link: "/docs/tutorial" },
      { text: "All pages", link: "/docs/" },
      { text: "Incident?", link: "/docs/incidents" },
    ],
    sidebar: sidebar(),
    outline: [2, 3],
    search: {
      provider: "local",
      options: {
        detailedView: true,
        _render: (source, page, markdown) => (NOT_SEARCHED.test(page.relativePath) ? "" : markdown.render(source, page)),
      },
    },
  },
});
