#!/usr/bin/env node
// `npx durahub`: runs the program, passes signals on to it, and ends as it does.

import { type ChildProcess, spawn } from "node:child_process";
import { constants } from "node:os";
import { isatty } from "node:tty";

import { programPath } from "./program";

function fail(error: unknown): never {
  console.error(`durahub: ${error instanceof Error ? error.message : String(error)}`);
  process.exit(1);
}

function passSignalsOn(child: ChildProcess): void {
  if (process.platform === "win32") {
    // The console sends each signal to the program too, and `kill` would end it at once.
    for (const signal of ["SIGINT", "SIGBREAK", "SIGHUP"]) process.on(signal, () => {});
    return;
  }
  process.on("SIGTERM", () => child.kill("SIGTERM"));
  process.on("SIGHUP", () => child.kill("SIGHUP"));
  // A terminal sends Ctrl-C to the program too. After a second signal, a server would not finish its calls.
  const hasTerminal = [0, 1, 2].some((descriptor) => isatty(descriptor));
  process.on("SIGINT", () => hasTerminal || child.kill("SIGINT"));
}

function main(): void {
  const child = spawn(programPath(), process.argv.slice(2), { argv0: "durahub", stdio: "inherit" });
  passSignalsOn(child);
  child.on("error", fail);
  child.on("exit", (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
}

try {
  main();
} catch (error) {
  fail(error);
}
