// A cluster of three members with the status page, on ports that the kernel hands out.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

const binary = (name) => join(process.env.RETCD_BIN_DIR, name);

async function freeUrls(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const urls = servers.map((server) => `http://127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return urls;
}

/** Starts the members, and waits until they accept a write. */
export async function startCluster(names) {
  const folder = mkdtempSync(join(tmpdir(), "retcd-status-page-"));
  const urls = await freeUrls(2 * names.length);
  const peerUrls = urls.splice(names.length);
  const members = names.map((name, index) => {
    const flags = {
      name,
      "data-dir": join(folder, String(index)),
      "listen-client-urls": urls[index],
      "advertise-client-urls": urls[index],
      "listen-peer-urls": peerUrls[index],
      "initial-advertise-peer-urls": peerUrls[index],
      "initial-cluster": names.map((other, at) => `${other}=${peerUrls[at]}`).join(","),
      "backup-url": join(folder, "backups"),
      "bcrypt-cost": 4,
      "log-level": "error",
      "unsafe-no-fsync": true,
      "enable-status-page": true,
    };
    const args = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`);
    return spawn(binary("etcd"), args, { stdio: ["ignore", "ignore", "inherit"] });
  });
  const etcdctl = (...args) => promisify(execFile)(binary("etcdctl"), ["--endpoints", urls[0], "--command-timeout=60s", ...args]);
  const kill = async (index) => {
    if (members[index].kill("SIGKILL")) await once(members[index], "exit");
  };
  const stop = async () => {
    await Promise.all(members.map((_, index) => kill(index)));
    rmSync(folder, { recursive: true });
  };
  try {
    await etcdctl("--dial-timeout=60s", "put", "/ready", "");
  } catch (error) {
    await stop();
    throw error;
  }
  return { urls, etcdctl, kill, stop };
}
