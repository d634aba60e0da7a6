// Ports for the nodes of a cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";

async function listen(port) {
  const listener = net.createServer().listen(port, "127.0.0.1").unref();
  return once(listener, "listening").then(() => listener, () => null);
}

/** Returns addresses that stay free while a node is down. `tests/harness/ports.rs` explains the blocks of ports. */
export async function reserveAddresses(count) {
  const [FIRST, BLOCK, BLOCKS, addresses] = [15_000, 64, 277, []];
  for (let block = 0; block < BLOCKS; block++) {
    const first = FIRST + ((process.pid + block) % BLOCKS) * BLOCK;
    if (!(await listen(first))) continue;
    for (let port = first + 1; port < first + BLOCK; port++) {
      const probe = await listen(port);
      if (!probe) continue;
      await once(probe.close(), "close");
      if (addresses.push(`127.0.0.1:${port}`) === count) return addresses;
    }
  }
  assert.fail("every block of ports is in use");
}
