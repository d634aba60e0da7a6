// Finds the program. It is in one optional package for each platform, and npm installs only the one that fits.

import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";

interface Manifest {
  version: string;
  optionalDependencies: Record<string, string>;
}

function readManifest(file: string): Manifest {
  return JSON.parse(readFileSync(file, "utf8")) as Manifest;
}

/** Returns the path of the program `durahub` of this package. */
export function programPath(): string {
  const { version, optionalDependencies } = readManifest(join(__dirname, "..", "package.json"));
  const name = `@durahub/${process.platform}-${process.arch}`;
  if (!(name in optionalDependencies)) {
    throw new Error(
      `This package has no program for ${process.platform}-${process.arch}, only ${Object.keys(optionalDependencies).join(", ")}. ` +
        "Build the package for this platform with deploy/packages/build.",
    );
  }
  let manifest: string;
  try {
    manifest = require.resolve(`${name}/package.json`);
  } catch (cause) {
    throw new Error(
      `The package ${name} with the program is missing. Install it beside durahub, and do not use --omit=optional. ` +
        "If node_modules comes from another platform, install it again on this one.",
      { cause },
    );
  }
  const installed = readManifest(manifest).version;
  if (installed !== version) {
    throw new Error(`${name} has version ${installed}, but durahub has ${version}. Install the same version of both.`);
  }
  return join(dirname(manifest), "bin", process.platform === "win32" ? "durahub.exe" : "durahub");
}
