// A server for tests. The SDK is loaded only on demand, because the package also works without it.

/// <reference lib="esnext.disposable" preserve="true" />

import { type ChildProcessWithoutNullStreams, execFile, spawn } from "node:child_process";
import { createRequire } from "node:module";

import type * as sdk from "@microsoft/durabletask-js";

import { programPath } from "./program";

export type Setting = string | number | boolean | readonly string[];

export interface ServerOptions {
  /** Moves the clock to the next timer whenever no work can run. With "whileWaiting", a client must also wait for an end. */
  skipTime?: boolean | "whileWaiting";
  /** The schedules of the file in the setting `apply` begin paused. */
  pauseSchedules?: boolean;
  /** Keys of the configuration file, such as `{ max_payload_bytes: "4MiB" }`. */
  settings?: Readonly<Record<string, Setting>>;
}

/** The options of the SDK's clients and workers: `new TaskHubGrpcClient(connection)`. */
export interface Connection {
  hostAddress: string;
  /** Names the task hub. Absent for the task hub `default`. */
  metadataGenerator?: sdk.TaskHubGrpcClientOptions["metadataGenerator"];
}

/** A list of functions, or functions by their names: `{ charge: vi.fn() }`. */
export type Functions<T> = readonly T[] | Readonly<Record<string, T>>;

export interface WorkerOptions extends sdk.TaskHubGrpcWorkerOptions {
  orchestrators?: Functions<sdk.TOrchestrator>;
  activities?: Functions<sdk.TActivity<never, unknown>>;
  /** The factories of entities, by the name of the entity. */
  entities?: Readonly<Record<string, sdk.EntityFactory>>;
}

const START_SECONDS = 30;
/** Number of the active instances that a report explains. */
const REPORTED = 5;
const DEFAULTS: Record<string, Setting> = {
  ephemeral: true,
  exit_when_input_closes: true,
  grpc_addr: "127.0.0.1:0",
  http_addr: "127.0.0.1:0",
  peer_addr: "127.0.0.1:0",
  log_format: "text",
};
// By default, the SDK prints several lines for each step of an orchestration.
const LOGGER: sdk.Logger = {
  error: (...parts) => console.error(...parts),
  warn: (...parts) => console.warn(...parts),
  info: () => {},
  debug: () => {},
};

/** What belongs to one start of a server. */
interface Run {
  child: ChildProcessWithoutNullStreams;
  ended: Promise<unknown>;
  /** The text that the server prints when it is ready. */
  banner?: string;
  /** The functions that stop the clients and workers. */
  cleanup: (() => Promise<void>)[];
  /** Number of the waits for an end that are still open, or that have failed. */
  unfinishedWaits: number;
}

/**
 * A server in memory on free ports, with its own clock and an empty task hub. Call `start` before each test
 * and `stop` after it. `DURAHUB_*` variables have no effect on this server.
 *
 * A wait for an instance that `hold_on` holds fails at once, unless the setting `fail_waits_on_hold` is false.
 */
export class Server implements AsyncDisposable {
  private readonly settings: Record<string, Setting>;
  private current?: Run;
  private logText = "";

  constructor({ skipTime = false, pauseSchedules = false, settings, ...unknown }: ServerOptions = {}) {
    const [name] = Object.keys(unknown);
    if (name !== undefined) {
      throw new TypeError(`Server has no option "${name}". Its options are skipTime, pauseSchedules and settings.`);
    }
    const clock: Record<string, Setting> = skipTime === "whileWaiting" ? { skip_time_while_waiting: true } : { skip_time: skipTime };
    this.settings = { ...DEFAULTS, ...clock, ...settings };
    // Only an ephemeral server accepts this setting.
    this.settings["fail_waits_on_hold"] ??= this.settings["ephemeral"] ?? true;
    if (pauseSchedules) this.settings["apply_pause_schedules"] = true;
  }

  /** Starts the server, and waits until it is ready. After `stop`, it starts again without data. */
  async start(): Promise<void> {
    if (this.current) {
      throw new Error("The server is already running. Call stop() first. Concurrent tests need one Server each.");
    }
    const flags = Object.entries(this.settings).map(([name, value]) => `--${name.replace(/[._]/g, "-")}=${String(value)}`);
    // In its own session, the server does not get the signals of the terminal, which would end it too early.
    const options = { env: environment(), detached: true, windowsHide: true };
    const child = spawn(programPath(), ["serve", ...flags], options);
    const run: Run = { child, ended: new Promise((resolve) => child.on("close", resolve)), cleanup: [], unfinishedWaits: 0 };
    this.current = run;
    this.logText = "";
    child.stderr.setEncoding("utf8").on("data", (text: string) => (this.logText += text));
    try {
      run.banner = await readBanner(child);
    } catch (cause) {
      if (this.current === run) await this.stop();
      throw new Error(`The server did not start: ${(cause as Error).message}\n${this.logText}`, { cause });
    }
  }

  /**
   * Stops the workers and clients that this object has created, and then the server. If one of these clients has waited in
   * vain for an orchestration, it first prints the report.
   */
  async stop(): Promise<void> {
    const run = this.current;
    if (!run) return;
    if (run.unfinishedWaits > 0) {
      run.unfinishedWaits = 0;
      console.warn(`A wait for an orchestration has not ended.\n${await this.report().catch(String)}`);
    }
    this.current = undefined;
    // The SDK refuses to stop a worker that the test has stopped already.
    await Promise.allSettled(run.cleanup.map((stop) => stop()));
    run.child.kill("SIGKILL");
    await run.ended;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** The URL of the gRPC port. */
  get endpoint(): string {
    return this.fromBanner(/Endpoint=([^;]+)/);
  }

  /** The connection string, for an application that reads one. */
  get connectionString(): string {
    return this.fromBanner(/(Endpoint=\S+)/);
  }

  /** The URL of the dashboard and the REST API. */
  get dashboard(): string {
    return this.fromBanner(/Dashboard +(\S+)/);
  }

  /** The name of the task hub: `default`, or the first name of a setting `task_hubs` that lacks `default`. */
  get taskHub(): string {
    const names = String(this.settings["task_hubs"] ?? this.settings["task-hubs"]).split(",");
    return names.includes("default") ? "default" : this.fromBanner(/TaskHub=([^;\s]+)/);
  }

  /** The options with which a client or a worker of the SDK connects to the task hub. */
  get connection(): Connection {
    const [hostAddress, taskHub] = [new URL(this.endpoint).host, this.taskHub];
    return taskHub === "default" ? { hostAddress } : { hostAddress, metadataGenerator: async () => metadataFor(taskHub) };
  }

  /** The log of the server. It stays readable after `stop`. */
  get log(): string {
    return this.logText;
  }

  /** Returns a new client of the SDK. */
  client(options: sdk.TaskHubGrpcClientOptions = {}): sdk.TaskHubGrpcClient {
    const client = new (loadSdk().TaskHubGrpcClient)({ ...this.connection, logger: LOGGER, ...options });
    const run = this.current as Run;
    run.cleanup.push(() => client.stop());
    const wait = client.waitForOrchestrationCompletion.bind(client);
    client.waitForOrchestrationCompletion = async (...args) => {
      run.unfinishedWaits++;
      const state = await wait(...args);
      run.unfinishedWaits--;
      return state;
    };
    return client;
  }

  /** Starts a worker of the SDK. */
  async worker(options: WorkerOptions = {}): Promise<sdk.TaskHubGrpcWorker> {
    const { orchestrators = [], activities = [], entities = {}, ...rest } = options;
    // By default, a worker waits 30 s for a running activity when it stops. Test runners end a hook before that.
    const defaults = { ...this.connection, logger: LOGGER, shutdownTimeoutMs: 1000 };
    const worker = new (loadSdk().TaskHubGrpcWorker)({ ...defaults, ...rest });
    for (const [name, orchestrator] of withNames("orchestrators", orchestrators)) {
      if (name === undefined) worker.addOrchestrator(orchestrator);
      else worker.addNamedOrchestrator(name, orchestrator);
    }
    for (const [name, activity] of withNames("activities", activities as Functions<sdk.TActivity<unknown, unknown>>)) {
      if (name === undefined) worker.addActivity(activity);
      else worker.addNamedActivity(name, activity);
    }
    for (const [name, factory] of Object.entries(entities)) worker.addNamedEntity(name, factory);
    this.current?.cleanup.push(() => worker.stop());
    await worker.start();
    return worker;
  }

  /**
   * Moves the clock forward, and runs the timers on the way. Returns the new time of the server.
   *
   * @param duration Milliseconds, or a text such as "2d".
   */
  async advance(duration: number | string): Promise<Date> {
    if (typeof duration === "number" && !(Number.isFinite(duration) && duration >= 0)) {
      throw new RangeError(`duration must be 0 or more milliseconds, but it is ${duration}.`);
    }
    const text = typeof duration === "number" ? `${Math.round(duration)}ms` : duration;
    const answer = JSON.parse(await this.run("time", "advance", "--output=json", "--", text)) as { now: string; warning?: string };
    if (answer.warning) console.warn(`advance: ${answer.warning}`);
    return new Date(answer.now);
  }

  /** Returns the time of the server, after the running work is done. */
  now(): Promise<Date> {
    return this.advance(0);
  }

  /** Returns the list of the instances. For the first active ones, it adds what they wait for, and their steps. */
  async report(): Promise<string> {
    const run = (command: string, ...args: string[]): Promise<string> => this.run("instance", command, `--task-hub=${this.taskHub}`, ...args);
    const active = await run("list", "status:pending,running,suspended", `--limit=${REPORTED}`, "--output=json");
    const { instances } = JSON.parse(active) as { instances: { instanceId: string }[] };
    const details = instances.flatMap(({ instanceId }) => ["get", "steps"].map((command) => run(command, "--", instanceId)));
    return (await Promise.all([run("list"), ...details])).join("\n");
  }

  /** Runs a command of the program for this server, such as `run("instance", "list")`. Returns its output. */
  run(...args: string[]): Promise<string> {
    return new Promise((resolve, reject) => {
      const env = { ...environment(), DURAHUB_ENDPOINT: this.connectionString };
      const child = execFile(programPath(), args, { env, maxBuffer: Infinity }, (error, stdout, stderr) => {
        if (!error) return resolve(stdout);
        reject(new Error(`durahub ${args.join(" ")} ended with code ${error.code ?? error.signal}:\n${stderr}`));
      });
      child.stdin?.end();
    });
  }

  private fromBanner(pattern: RegExp): string {
    const banner = this.current?.banner;
    if (banner === undefined) throw new Error("The server is not running. Call `await server.start()` first.");
    const found = pattern.exec(banner)?.[1];
    if (found === undefined) throw new Error(`The server does not offer this address. Check its settings:\n${banner}`);
    return found;
  }
}

/** Reads the text that a server prints when it is ready, up to the empty line behind the addresses. */
function readBanner(child: ChildProcessWithoutNullStreams): Promise<string> {
  let timer: NodeJS.Timeout;
  return new Promise<string>((resolve, reject) => {
    timer = setTimeout(() => reject(new Error(`it was not ready within ${START_SECONDS} s.`)), START_SECONDS * 1000);
    child.on("error", reject);
    child.stdout.on("end", () => reject(new Error("it has ended.")));
    let banner = "";
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      banner += text;
      // The server does not listen on ::1, which `localhost` may mean.
      if (/Endpoint=.*\n\n/s.test(banner)) resolve(banner.replaceAll("//localhost:", "//127.0.0.1:"));
    });
  }).finally(() => clearTimeout(timer));
}

/** Pairs each function with its name. For a list, the SDK takes the name from the function. */
function withNames<T extends object>(option: string, functions: Functions<T>): [string | undefined, T][] {
  if (!(Symbol.iterator in functions)) return Object.entries(functions);
  return Array.from(functions as Iterable<T>, (entry) => {
    // These are the names that Vitest and Jest give to every mock.
    if ("mock" in entry && "name" in entry && ["Mock", "spy", "mockConstructor"].includes(String(entry.name))) {
      throw new TypeError(`${option}: a mock has no name. Pass a map, such as ${option}: { charge: mock }.`);
    }
    return [undefined, entry];
  });
}

type Metadata = Awaited<ReturnType<NonNullable<Connection["metadataGenerator"]>>>;

function metadataFor(taskHub: string): Metadata {
  // The SDK accepts only the class of its own copy of gRPC.
  const requireAsSdk = createRequire(require.resolve("@microsoft/durabletask-js"));
  const metadata = new (requireAsSdk("@grpc/grpc-js") as { Metadata: new () => Metadata }).Metadata();
  metadata.set("taskhub", taskHub);
  return metadata;
}

/** The variables of this process, without those that configure another server. */
function environment(): NodeJS.ProcessEnv {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(DURAHUB|DTS)_/.test(name)));
}

function loadSdk(): typeof sdk {
  try {
    require.resolve("@microsoft/durabletask-js");
  } catch (cause) {
    throw new Error("The Durable Task SDK is missing. Run `npm install @microsoft/durabletask-js`.", { cause });
  }
  // eslint-disable-next-line @typescript-eslint/no-require-imports -- Jest supports `import()` only with a flag.
  return require("@microsoft/durabletask-js") as typeof sdk;
}
