// The program `durahub`, and a server for tests.

export { programPath } from "./program";
export { Server, type Connection, type Functions, type ServerOptions, type Setting, type WorkerOptions } from "./server";
