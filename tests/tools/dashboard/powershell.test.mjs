// A browser on Windows gets commands for PowerShell. They have the effect of their form too.

import { execSync } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { after } from "node:test";
import { testActions } from "./forms.mjs";
import { Server, cleanUp, launchBrowser } from "./support.mjs";

const programs = mkdtempSync(path.join(tmpdir(), "durahub-"));
symlinkSync(execSync("command -v curl", { encoding: "utf8" }).trim(), path.join(programs, "curl.exe"));
process.env.PATH += path.delimiter + programs;
after(() => rmSync(programs, { recursive: true }));

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
let hubs = 0;
const newHub = () => server.hub(`actions${++hubs}`);
const windows = { userAgent: "Mozilla/5.0 (Windows NT 10.0; Win64; x64)" };

testActions(browser, newHub, "as durahub commands", windows, "Command line");
testActions(browser, newHub, "as curl commands", windows, "REST API");
