// Token sets: macaroons in the canonical binary format of version 2.
import { createHash, createHmac, randomBytes } from "node:crypto";
import { WritError } from "./error.js";

const MAX_BYTES = 16 << 10, MAX_CAVEATS = 64, MAX_DISCHARGES = 16;
const MAX_TEXT = "writ_".length + Math.ceil((MAX_BYTES * 8) / 6);
const END = 0, LOCATION = 1, IDENTIFIER = 2, VERIFICATION = 4, SIGNATURE = 6;
const VERSION = 2;

function wellFormed(ok: unknown) {
  if (!ok) throw new WritError("malformed", "the text is not a token");
}

function fits(ok: boolean) {
  if (!ok) throw new WritError("too_large", "a token has at most 16 KiB, 64 caveats and 16 discharges");
}

const encode = (...parts: Buffer[]) => "writ_" + Buffer.concat(parts).toString("base64url");

function decode(text: string): Buffer {
  fits(text.length <= MAX_TEXT);
  const raw = Buffer.from(text.slice(5), "base64url");
  wellFormed(raw.length && encode(raw) === text);
  return raw;
}

/** A caveat that needs a discharge. Any holder can forge its location. */
export interface ThirdParty {
  location: string;
  id: Uint8Array;
}

class Reader {
  at = 0;
  caveats = 0;
  constructor(readonly raw: Buffer) {}

  more() {
    return this.at < this.raw.length;
  }

  take(n: number) {
    this.at += n;
    wellFormed(this.at <= this.raw.length);
    return this.raw.subarray(this.at - n, this.at);
  }

  skip(kind: number) {
    return this.raw[this.at] === kind && Boolean(this.take(1));
  }

  field(kind: number) {
    wellFormed(this.skip(kind));
    const [low] = this.take(1);
    if (low < 0x80) return this.take(low);
    const [high] = this.take(1);
    wellFormed(high > 0 && high < 0x80);
    return this.take((low & 0x7f) | (high << 7));
  }

  optional(kind: number) {
    if (this.raw[this.at] !== kind) return undefined;
    const value = this.field(kind);
    wellFormed(value.length);
    return value;
  }

  name(most: number) {
    const name = this.take(this.take(1)[0]).toString();
    wellFormed(name.length <= most && /^[!-~]+$/.test(name));
    return name;
  }

  caveat(): string | ThirdParty {
    wellFormed(this.more());
    fits(++this.caveats <= MAX_CAVEATS);
    const location = this.optional(LOCATION), body = this.field(IDENTIFIER), sealed = this.optional(VERIFICATION);
    wellFormed((sealed || !location) && this.skip(END));
    return sealed ? { location: location?.toString() ?? "", id: new Uint8Array(body) } : body.toString();
  }

  macaroon() {
    wellFormed(this.skip(VERSION));
    this.optional(LOCATION);
    const id = this.field(IDENTIFIER), caveats = [];
    wellFormed(this.skip(END));
    while (!this.skip(END)) caveats.push(this.caveat());
    const signature = this.field(SIGNATURE);
    wellFormed(signature.length === 32);
    return { id, caveats, signature, end: this.at };
  }
}

/** A token or a grant, with its discharges. It prints without the credential. Its fields are not verified. */
export class Token {
  readonly id: string;
  readonly audience: string;
  readonly subject: string;
  /** A caveat may end the token sooner. */
  readonly notAfter: Date;
  readonly conditions: readonly string[];
  readonly branch: string;
  readonly #raw;
  readonly #set;

  /** Reads the text form, strictly. Codes: malformed, too_large. */
  constructor(text: string) {
    this.#raw = decode(text);
    const set = new Reader(this.#raw), root = set.macaroon();
    this.#set = [root];
    while (set.more()) {
      fits(this.#set.length <= MAX_DISCHARGES);
      this.#set.push(set.macaroon());
    }
    const r = new Reader(root.id);
    wellFormed(r.skip(1));
    r.take(8); // epoch and generation
    this.id = r.take(16).toString("hex").replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
    const ms = Number(r.take(8).readBigUInt64BE()), [issued] = r.take(1);
    this.audience = r.name(100);
    this.subject = r.name(200);
    wellFormed(ms > 0 && ms < 2 ** 48 && issued <= root.caveats.length && !r.more());
    this.notAfter = new Date(ms);
    this.conditions = root.caveats.filter((c) => typeof c === "string");
    this.branch = createHash("sha256").update("writ/v1/branch").update(root.signature).digest("hex").slice(0, 32);
  }

  /** Returns the credential. */
  text(): string {
    return encode(this.#raw);
  }

  /** Returns a new branch with more conditions, offline. Codes: malformed, too_large. */
  narrow(conditions: readonly string[], label = ""): Token {
    if (!Array.isArray(conditions)) throw new WritError("malformed", "the conditions are not an array");
    if (!/^[!#-[\]-~]{0,64}$/.test(label)) {
      throw new WritError("malformed", 'a label has at most 64 visible ASCII characters, without " and \\');
    }
    return this.append([`branch ${randomBytes(12).toString("hex")} ${label}`.trim(), ...conditions]);
  }

  private append(conditions: string[]): Token {
    let { signature, end } = this.#set[0];
    const tail = Buffer.of(END, SIGNATURE, 32), parts = [this.#raw.subarray(0, end - 32 - tail.length)];
    for (const text of conditions) {
      const condition = Buffer.from(text), n = condition.length;
      if (!n) throw new WritError("malformed", "a condition is empty");
      fits(n < MAX_BYTES);
      parts.push(Buffer.of(IDENTIFIER, ...(n < 0x80 ? [n] : [(n & 0x7f) | 0x80, n >> 7])), condition, Buffer.of(END));
      signature = createHmac("sha256", signature).update(condition).digest();
    }
    return new Token(encode(...parts, tail, signature, this.#raw.subarray(end)));
  }

  /** Returns the token without its discharges. */
  root(): Token {
    return new Token(encode(this.#raw.subarray(0, this.#set[0].end)));
  }

  /** Returns the third-party caveats that have no discharge. */
  missing(): ThirdParty[] {
    const all = this.#set.flatMap((m) => m.caveats).filter((c) => typeof c !== "string");
    return all.filter((c) => !this.#set.slice(1).some((m) => m.id.equals(c.id)));
  }

  /** Returns the token with more discharges. Codes: malformed, too_large. */
  withDischarges(...texts: string[]): Token {
    return new Token(encode(this.#raw, ...texts.map(decode)));
  }
}
