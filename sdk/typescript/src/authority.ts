import { createHash, randomUUID, type X509Certificate } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { request, type IncomingMessage } from "node:http";
import { isIP } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";
import { hasCode, WritError } from "./error.js";
import type { Key } from "./key.js";
import { setting, writ } from "./system.js";
import { Token } from "./token.js";

const ROUNDS = 6; // over all nodes, for one call
const TIMEOUT = 5000, POLL_WAIT = 30_000, POLL_PAUSE = 2000, MAX_OUTAGE = 300_000; // milliseconds

/** A request to people. They decide at url. */
export interface Approval {
  id: string;
  status: string;
  group: string;
  url?: string;
  task?: boolean;
}

export interface Asking {
  /** Tells approvers why the agent works. At most 500 bytes. */
  reason?: string;
  /** Is called when a call begins to wait for people. */
  waiting?: (approval: Approval) => unknown;
}

interface Call {
  json?: object;
  by?: { grant: Token; key: Key };
  rounds?: number;
  signal?: AbortSignal;
}

function issued(child: X509Certificate, parent: X509Certificate): boolean {
  const current = [child, parent].every((c) => Date.parse(c.validFrom) <= Date.now() && Date.now() <= Date.parse(c.validTo));
  return current && parent.ca && child.checkIssued(parent) && child.verify(parent.publicKey);
}

/** Reports whether a certificate comes from the pinned CA, or from that CA's successor. */
function pinned(leaf: X509Certificate | undefined, pin: string): boolean {
  const rest = [];
  for (let c = leaf?.issuerCertificate; c && rest.length < 3; c = c.issuerCertificate) rest.push(c);
  const ca = rest.find((c) => createHash("sha256").update(c.raw).digest("hex") === pin);
  return Boolean(leaf && ca && rest.some((c) => (c === ca || issued(c, ca)) && issued(leaf, c)));
}

async function read(answer: IncomingMessage): Promise<unknown> {
  let text = "";
  for await (const chunk of answer.setEncoding("utf8")) {
    if ((text += chunk).length > 1 << 20) throw new WritError("too_large", "the answer has more than 1 MiB");
  }
  const status = answer.statusCode ?? 500;
  if (status < 300) return JSON.parse(text);
  const p = answer.headers["content-type"]?.startsWith("application/problem+json") ? JSON.parse(text) : {};
  const detail = [p.detail, p.hint, p.reference].filter(Boolean).join("; ");
  throw new WritError(p.code ?? "unavailable", detail || `the authority answered with status ${status}`, status);
}

/** The nodes of a cluster. Calls fail with the authority's code, unreachable or fingerprint. */
export class Authority {
  #nodes: string[];
  readonly #pin: string;

  /** The defaults are WRIT_ADDR (HOST:PORT,…) and WRIT_CA_FINGERPRINT. Code: config. */
  constructor(addr = setting("WRIT_ADDR"), fingerprint = setting("WRIT_CA_FINGERPRINT")) {
    const nodes = addr.split(/[, ]/).filter(Boolean).map((n) => n.replace(/^https:\/\/|\/$/g, ""));
    this.#nodes = nodes.map((n) => (/:\d+$/.test(n) ? n : n + ":7480"));
    this.#pin = fingerprint.trim().toLowerCase().replace(/^sha256|:/g, "");
    if (!this.#nodes.length || !this.#nodes.every((n) => /^[\w.:[\]-]+:\d+$/.test(n) && URL.canParse("https://" + n))) {
      throw new WritError("config", "the authority's address is not HOST:PORT");
    }
    if (!/^[0-9a-f]{64}$/.test(this.#pin)) throw new WritError("config", "the CA's fingerprint is not 64 hexadecimal digits");
  }

  /** Fetches the missing discharges by attesting this machine's TPM. Code: command. */
  async discharge(token: Token): Promise<Token> {
    if (!token.missing().length) return token;
    const empty = await mkdtemp(join(tmpdir(), "writ-")); // a stored discharge would shorten the next token's life
    try {
      const flags = [`--addr=${this.#nodes.join()}`, `--ca-fingerprint=${this.#pin}`, `--wallet=${empty}/wallet`];
      return new Token((await writ(token.text(), "discharge", ...flags)).token);
    } finally {
      await rm(empty, { recursive: true });
    }
  }

  /**
   * Waits for people, and returns the token with their discharges.
   * binding is the field Writ-Approval of a refusal. Without it, the request is for the whole task.
   * Codes: approval_denied, approval_expired, approval_cancelled, approval_failed, not_requestable.
   */
  async approve(token: Token, binding = "", options: Asking & { signal?: AbortSignal } = {}): Promise<Token> {
    for (;;) {
      const { approved } = await this.ask(token, binding, options, options.signal);
      if (approved) return approved;
    }
  }

  /** Revokes the token's branch, with all that was made from it. */
  async revoke(token: Token): Promise<void> {
    try {
      await this.call("/v1/revocations/self", { json: { token: token.text(), reason: "its holder has finished" } });
    } catch (e) {
      if (!hasCode(e, "expired")) throw e;
    }
  }

  /** @internal Returns the approved token, or none after a wait, and whether the whole task is approved. */
  async ask(token: Token, binding: string, { reason, waiting }: Asking, signal?: AbortSignal) {
    const json = { token: token.text(), binding, reason };
    const got = await this.call<{ token?: string; approvals?: Approval[] }>("/v1/approvals", { json, signal });
    const all = (got.approvals ?? []).sort((a, b) => Number(a.status === "pending") - Number(b.status === "pending"));
    for (const a of all) if (a.status === "pending") await waiting?.(a);
    let task = false;
    for (const a of all) task = (await this.#wait(a, signal)).task || task;
    return { approved: got.token ? new Token(got.token) : undefined, task };
  }

  async #wait(a: Approval, signal?: AbortSignal): Promise<Approval> {
    for (let heard = performance.now(), due = 0; a.status === "pending"; ) {
      await sleep(Math.max(0, due - performance.now()), undefined, { signal });
      due = performance.now() + POLL_PAUSE;
      try {
        a = await this.call(`/v1/approvals/${a.id}/status?wait=${POLL_WAIT / 1000}`, { rounds: 1, signal });
        heard = performance.now();
      } catch (e) {
        if (hasCode(e, "not_found")) a.status = "cancelled"; // the request went with its task
        else if (signal?.aborted || performance.now() - heard > MAX_OUTAGE) throw e;
      }
    }
    if (a.status !== "approved") throw new WritError("approval_" + a.status, `the request ${a.id} was not approved`, 403);
    return a;
  }

  /** @internal Tries the nodes in turn. All attempts have one request id, so a change happens once. */
  async call<T>(path: string, { json, by, rounds = ROUNDS, signal }: Call): Promise<T> {
    const body = json && JSON.stringify(json), errors: WritError[] = [];
    const time = Date.now().toString(16).padStart(12, "0");
    const requestId = `${time.slice(0, 8)}-${time.slice(8)}-7${randomUUID().slice(15)}`; // a UUIDv7
    for (let attempt = 0; attempt < rounds; attempt++) {
      if (attempt) await sleep(50 * 2 ** attempt * (1 + Math.random()), undefined, { signal });
      for (const node of this.#nodes) {
        const url = new URL(`https://${node}${path}`);
        const headers = (await by?.key.prove(by.grant, "POST", url, { requestId, body })) ?? {};
        if (body) Object.assign(headers, { "Content-Type": "application/json", "Writ-Request-Id": requestId });
        try {
          const answer = await this.#send(url, headers, body, signal);
          this.#nodes = [node, ...this.#nodes.filter((n) => n !== node)];
          return answer as T;
        } catch (cause) {
          signal?.throwIfAborted();
          const e = cause instanceof WritError ? cause : new WritError("unreachable", `${node}: ${cause}`);
          if (e.status && e.status < 502 && !hasCode(e, "overloaded", "not_leader")) throw e;
          errors.push(e);
        }
      }
      if (errors.every((e) => e.code === "fingerprint")) break;
    }
    throw errors.find((e) => e.status) ?? errors[0]; // a node's answer tells more than its absence
  }

  async #send(url: URL, headers: Record<string, string>, body?: string, signal?: AbortSignal): Promise<unknown> {
    const host = url.hostname.replace(/[[\]]/g, ""), port = Number(url.port || 443);
    // The pin is checked below, before anything is sent.
    const socket = connect({ host, port, servername: isIP(host) ? "" : host, minVersion: "TLSv1.3", rejectUnauthorized: false });
    const timer = setTimeout(() => socket.destroy(new Error("no answer in time")), body ? TIMEOUT : TIMEOUT + POLL_WAIT);
    try {
      await once(socket, "secureConnect", { signal });
      if (!pinned(socket.getPeerX509Certificate(), this.#pin)) {
        throw new WritError("fingerprint", `${url.host} has no valid certificate from the pinned CA`);
      }
      const options = { method: body ? "POST" : "GET", path: url.pathname + url.search, headers: { ...headers, Host: url.host }, signal };
      return await new Promise<IncomingMessage>((resolve, reject) => {
        request({ ...options, createConnection: () => socket }, resolve).on("error", reject).end(body);
      }).then(read);
    } finally {
      clearTimeout(timer);
      socket.destroy();
    }
  }
}
