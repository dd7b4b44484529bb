import { Authority, type Asking } from "./authority.js";
import { hasCode, WritError } from "./error.js";
import { Key } from "./key.js";
import { readSmall, setting } from "./system.js";
import { Token } from "./token.js";

const MARGIN = 5000, FORCE_PAUSE = 5000, RETRY_PAUSE = 30_000; // milliseconds
const MAX_ASKS = 4, MAX_NONCES = 256;
const ENDED = ["revoked", "expired", "unregistered", "unknown_key", "bad_signature", "paused", "closed"];

export interface RunOptions extends Asking {
  authority?: Authority;
  /** Replaces Authority.discharge. */
  discharge?: (grant: Token) => Promise<Token>;
}

/** The state that a run shares with its branches. */
interface Shared extends RunOptions {
  authority: Authority;
  nonces: Map<string, string>; // by origin
}

/** The token of one audience. due and ends are ages, and mayForce is a time of performance.now. */
interface Source {
  token?: Token;
  renewal?: Promise<Token>;
  due: number;
  ends: number;
  mayForce: number;
  age: () => number;
}

/** Reads two clocks: the monotonic one stops while the machine is suspended, and the wall clock can be set back. */
function stopwatch() {
  const monotonic = performance.now(), wall = Date.now();
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

async function exchange({ authority, discharge }: Shared, grant: Token, key: Key, json: object, rounds?: number) {
  if (grant.missing().length) grant = await (discharge ? discharge(grant) : authority.discharge(grant));
  const got = await authority.call<{ token: string; expires_in: number }>("/v1/exchange", { json, by: { grant, key }, rounds });
  return { token: new Token(got.token), life: got.expires_in * 1000 };
}

/** Keeps an agent supplied with tokens. */
export class Run {
  readonly id: string;
  readonly #shared: Shared;
  readonly #grant: Token;
  readonly #line: Run[]; // from the run down to this branch
  readonly #sources = new Map<string, Source>();
  readonly #issued = new Map<Token, number>(); // the live tokens of a branch and below it, with their ends
  #closed = false;

  private constructor(shared: Shared, grant: Token, readonly key: Key, above: Run[]) {
    this.id = grant.id;
    this.#shared = shared;
    this.#grant = grant;
    this.#line = [...above, this];
  }

  /** Calls open with WRIT_GRANT_FILE and WRIT_KEY_FILE. */
  static async fromEnv(options: RunOptions = {}): Promise<Run> {
    const { text } = await readSmall("WRIT_GRANT_FILE", setting("WRIT_GRANT_FILE"));
    return Run.open(new Token(text), await Key.load(setting("WRIT_KEY_FILE")), options);
  }

  /** Exchanges a grant for a run. Codes: config, and those of Authority. */
  static async open(grant: Token, key: Key, options: RunOptions = {}): Promise<Run> {
    if (grant.audience !== "writ" || grant.conditions[0] !== "action exchange") {
      throw new WritError("config", "the credential is not a grant: see writ grant new");
    }
    grant = grant.root();
    const own = grant.missing().length ? key : Key.generate(); // discharges are bound to the grant's key
    const shared = { ...options, authority: options.authority ?? new Authority(), nonces: new Map() };
    const { token } = await exchange(shared, grant, key, { audience: "writ", holder: own.holder });
    return new Run(shared, token, own, []);
  }

  /**
   * Returns the current token, and renews it after half of its life.
   * A token that a service has refused is replaced, at most once in five seconds.
   * Codes: closed, and those of Authority.
   */
  async token(audience: string, refused?: Token): Promise<Token> {
    this.#checkOpen();
    const s = this.#sources.get(audience) ?? { due: 0, ends: 0, mayForce: 0, age: () => 0 };
    this.#sources.set(audience, s);
    if (s.renewal) return s.renewal;
    const now = performance.now(), valid = s.age() < s.ends ? s.token : undefined;
    if (valid && valid === refused && now >= s.mayForce) s.mayForce = now + FORCE_PAUSE;
    else if (valid && s.age() < s.due) return valid;
    return (s.renewal = this.#renew(s, audience, valid).finally(() => delete s.renewal));
  }

  /**
   * Returns a fetch that sends a token and a proof, and waits if people must approve the call.
   * A service's refusal or redirect is returned. The request's body is kept in memory.
   * Codes: plaintext, and those of token and Authority.approve.
   */
  fetch(audience: string, base: typeof fetch = fetch): typeof fetch {
    return async (input, init) => {
      const request = new Request(input, init), send = await this.#sender(request, init, base);
      let token = await this.token(audience), answer = await send(token);
      if (answer.status === 401) {
        const refused = token;
        token = await this.token(audience, refused);
        if (token === refused) return answer;
        await answer.body?.cancel();
        answer = await send(token);
      }
      for (let asks = 0; asks < MAX_ASKS; asks++) {
        const binding = answer.headers.get("Writ-Approval");
        if (answer.status !== 403 || !binding) break;
        await answer.body?.cancel();
        const { approved, task } = await this.#shared.authority.ask(token, binding, this.#shared, request.signal);
        token = await this.token(audience, task ? token : undefined); // a new token carries the task's approval
        answer = await send(approved ?? token); // after a wait, the service gives a current binding
      }
      return answer;
    };
  }

  /**
   * Returns a branch for a subagent, offline. limits has its audiences, each with more conditions.
   * Codes: closed, config, malformed, too_large.
   */
  narrow(label: string, limits: Record<string, readonly string[]>): Run {
    this.#checkOpen();
    const all = Object.entries(limits);
    if (!all.length || all.some(([a, list]) => /^$|[^!-~]|[/*,"\\%;?#]/.test(a) || !Array.isArray(list))) {
      throw new WritError("config", 'name each audience with an array of conditions: {corp: ["action read"]}');
    }
    const audiences = "resource " + all.map(([a]) => `audiences/${a}/tokens`).join(" ");
    const conditions = all.flatMap(([a, list]) => list.map((c) => `for ${a} ${c}`));
    return new Run(this.#shared, this.#grant.narrow([audiences, ...conditions], label), this.key, this.#line);
  }

  /** Returns a grant for another process's key, "jkt:…". It has this run's limits, and ends with it. */
  async delegate(holder: string): Promise<Token> {
    this.#checkOpen();
    return (await this.#exchange("writ", holder)).token;
  }

  /** Revokes the run or the branch, with all its tokens. After an error, call it again. */
  async close(): Promise<void> {
    this.#closed = true;
    try {
      await this.#shared.authority.revoke(this.#grant);
    } catch (e) {
      if (!hasCode(e, "branch_limit") || this.#line.length === 1) throw e;
      // The branch itself never left this process.
      for (const token of this.#issued.keys()) await this.#shared.authority.revoke(token);
    }
  }

  #checkOpen() {
    if (this.#line.some((r) => r.#closed)) throw new WritError("closed", "the run is closed");
  }

  async #renew(s: Source, audience: string, valid?: Token): Promise<Token> {
    const age = stopwatch();
    try {
      const { token, life } = await this.#exchange(audience, this.key.holder, valid && 1);
      s.age = age;
      s.due = life / 2;
      s.ends = life - Math.min(MARGIN, life / 10);
      return (s.token = token);
    } catch (e) {
      s.due = s.age() + RETRY_PAUSE;
      if (valid && s.age() < s.ends && !hasCode(e, ...ENDED)) return valid;
      delete s.token;
      throw e;
    }
  }

  async #exchange(audience: string, holder: string, rounds?: number) {
    const got = await exchange(this.#shared, this.#grant, this.key, { audience, holder }, rounds), now = performance.now();
    for (const branch of this.#line.slice(1)) {
      branch.#issued.set(got.token, now + got.life + MARGIN);
      for (const [old, ends] of branch.#issued) if (ends < now) branch.#issued.delete(old);
    }
    this.#checkOpen(); // a concurrent close may have missed this token
    return got;
  }

  /** Returns a function that sends the same bytes each time, as an approval demands. */
  async #sender(request: Request, init: RequestInit | undefined, base: typeof fetch) {
    const url = new URL(request.url), { method } = request, { nonces } = this.#shared;
    if (url.protocol !== "https:" && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname)) {
      throw new WritError("plaintext", "a token goes only to https or to a loopback address");
    }
    const body = request.body && (await request.blob()), signal = init?.signal ?? request.signal;
    const send = async (token: Token, first = true): Promise<Response> => {
      const headers = new Headers(request.headers);
      const proof = await this.key.prove(token, method, url, { nonce: nonces.get(url.origin) });
      for (const [name, value] of Object.entries(proof)) headers.set(name, value);
      const answer = await base(url, { ...init, method, headers, body, signal, redirect: "manual" });
      const nonce = answer.headers.get("DPoP-Nonce") ?? "";
      if (nonces.size >= MAX_NONCES) nonces.clear();
      if (/^[!-~]{1,512}$/.test(nonce)) nonces.set(url.origin, nonce);
      if (!first || answer.status !== 401 || !answer.headers.get("WWW-Authenticate")?.includes("use_dpop_nonce")) return answer;
      await answer.body?.cancel();
      return send(token, false);
    };
    return send;
  }
}
