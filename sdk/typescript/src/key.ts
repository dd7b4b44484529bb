// Proofs of possession: DPoP, RFC 9449.
import { createHash, createPrivateKey, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { resolve } from "node:path";
import { WritError } from "./error.js";
import { readSmall, writ } from "./system.js";
import type { Token } from "./token.js";

const digest = (text: string) => createHash("sha256").update(text).digest("base64url");
const segment = (value: object) => Buffer.from(JSON.stringify(value)).toString("base64url");

/** nonce is a service's DPoP-Nonce. Only an exchange needs requestId and body. */
export interface ProofOptions {
  nonce?: string;
  requestId?: string;
  body?: string;
}

type Prover = (token: Token, method: string, url: string, options: ProofOptions) => Promise<string>;

/** A holder's key. holder is its public name, "jkt:…". */
export class Key {
  private constructor(readonly holder: string, private readonly proof: Prover) {}

  /** Returns a new key that exists only in memory. */
  static generate(): Key {
    const pair = generateKeyPairSync("ed25519", {
      privateKeyEncoding: { type: "pkcs8", format: "pem" },
      publicKeyEncoding: { type: "spki", format: "pem" },
    });
    return Key.#inMemory(pair.privateKey);
  }

  /** Opens a file of `writ key new`. Codes: config, command. */
  static async load(path: string): Promise<Key> {
    const { text, mode } = await readSmall("the key", path);
    if (process.platform !== "win32" && mode & 0o077) throw new WritError("config", `other users can access ${path}: chmod 600`);
    if (!text.includes("BEGIN PRIVATE KEY")) return Key.#stored(resolve(path));
    try {
      return Key.#inMemory(text);
    } catch (e) {
      throw new WritError("config", `cannot read the key: ${(e as Error).message}`);
    }
  }

  /** Returns the header fields for one call. */
  async prove(token: Token, method: string, url: string | URL, options: ProofOptions = {}): Promise<Record<string, string>> {
    const { origin, pathname } = new URL(url);
    return { Authorization: "DPoP " + token.text(), DPoP: await this.proof(token, method, origin + pathname, options) };
  }

  static #inMemory(pem: string): Key {
    const key = createPrivateKey(pem), { crv, kty, x, y } = key.export({ format: "jwk" });
    if (crv !== "Ed25519" && crv !== "P-256") throw new Error("it is neither Ed25519 nor P-256");
    const jwk = { crv, kty, x, y }; // in the order of RFC 7638
    const header = segment({ typ: "dpop+jwt", alg: crv === "P-256" ? "ES256" : "EdDSA", jwk });
    return new Key("jkt:" + digest(JSON.stringify(jwk)), async (token, htm, htu, { nonce, requestId, body = "" }) => {
      const claims = { htm, htu, nonce, iat: Math.floor(Date.now() / 1000), jti: randomUUID(), ath: digest(token.text()) };
      const signed = header + "." + segment(requestId ? { ...claims, writ_rid: requestId, writ_body: digest(body) } : claims);
      const signature = sign(crv === "P-256" ? "sha256" : null, Buffer.from(signed), { key, dsaEncoding: "ieee-p1363" });
      return signed + "." + signature.toString("base64url");
    });
  }

  /** Opens a key in a TPM or in the system's keyring. */
  static async #stored(path: string): Promise<Key> {
    const { holder } = await writ("", "key", "show", path);
    return new Key(holder, async (token, method, url, { nonce, requestId, body }) => {
      const flags = Object.entries({ "key-file": path, method, url, nonce, "request-id": requestId, body });
      return (await writ(token.text(), "proof", ...flags.map(([k, v]) => `--${k}=${v ?? ""}`))).proof;
    });
  }
}
