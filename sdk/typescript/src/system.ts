import { execFile } from "node:child_process";
import { open } from "node:fs/promises";
import { WritError } from "./error.js";

export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new WritError("config", `${name} is not set`);
  return value;
}

/** Reads the first 32 KiB of a file. Errors have its name and not its path, which may be a misplaced secret. */
export async function readSmall(name: string, path: string): Promise<{ text: string; mode: number }> {
  let file;
  try {
    file = await open(path);
    const { buffer, bytesRead } = await file.read({ buffer: Buffer.alloc(32 << 10) });
    return { text: buffer.toString("utf8", 0, bytesRead).trim(), mode: (await file.stat()).mode };
  } catch (e) {
    throw new WritError("config", `cannot read ${name}: ${(e as NodeJS.ErrnoException).code}`);
  } finally {
    await file?.close();
  }
}

/** Runs the writ command, which does all work with a TPM or a keyring. */
export function writ(stdin: string, ...args: string[]): Promise<Record<string, string>> {
  return new Promise<string>((resolve, reject) => {
    const child = execFile("writ", [...args, "--output=json"], { timeout: 60_000 }, (error, stdout, stderr) => {
      if (!error) return resolve(stdout);
      const detail = stderr.trim() || `a TPM or a keyring needs the writ command in PATH: ${error.code ?? error.signal}`;
      reject(new WritError("command", `writ ${args[0]}: ${detail}`));
    });
    child.stdin?.on("error", () => {}).end(stdin); // the callback reports an early exit
  }).then(JSON.parse);
}
