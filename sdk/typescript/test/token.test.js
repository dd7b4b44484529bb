import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { inspect } from "node:util";
import { Key, Run, Token, WritError } from "@writ-dev/agent";

const dir = (process.env.REPOSITORY ?? "../..") + "/testdata/vectors/";
const json = (name) => JSON.parse(readFileSync(dir + name));
const files = readdirSync(dir).filter((f) => f !== "README.md");
const good = files.flatMap(json).filter((v) => v.expect === "ok" && !v.caveat_id);
const bytes = (v) => Buffer.from(v.token.slice(5), "base64url");
const parse = (...parts) => new Token("writ_" + Buffer.concat(parts).toString("base64url"));
const hmac = (key, data) => createHmac("sha256", key).update(data).digest();

/** Returns the root's header and caveats, each with its fields and its end. It shares no code with the client. */
function sections(raw) {
  const found = [];
  for (let at = 1; raw[at]; ) {
    const fields = {};
    while (raw[at]) {
      const [n, start] = raw[at + 1] < 128 ? [raw[at + 1], at + 2] : [raw[at + 1] - 128 + 128 * raw[at + 2], at + 3];
      fields[raw[at]] = raw.subarray(start, start + n);
      at = start + n;
    }
    found.push({ id: fields[2], sealed: fields[4], end: ++at });
  }
  return found;
}

/** Lets the client append each condition of a vector, and returns the last branch. */
function chain(v) {
  const raw = bytes(v), all = sections(raw), [header, ...caveats] = all, discharges = raw.subarray(all.at(-1).end + 35);
  let signature = hmac(hmac("macaroons-key-generator", Buffer.from(v.key, "hex")), header.id);
  header.id[33] = 0; // no caveat counts as issued, so that the client reads each prefix
  const prefix = (end) => parse(raw.subarray(0, end), Buffer.of(0, 6, 32), signature, discharges), points = [prefix(header.end)];
  for (const { id, sealed, end } of caveats) {
    signature = hmac(signature, sealed ? Buffer.concat([hmac(signature, sealed), hmac(signature, id)]) : id);
    points.push(prefix(end));
    // The client writes neither third-party caveats nor empty ones.
    if (!sealed && id.length) assert.equal(points.at(-2).append([id.toString()]).text(), points.at(-1).text(), v.name);
  }
  if (v.branches) assert.deepEqual(points.map((p) => p.branch), v.branches, v.name);
  return points.at(-1).branch;
}

/** Checks a vector, and returns its kind in sdk/vectors.json. */
function check(v) {
  if (v.caveat_id) return "for dischargers";
  // Only a verifier counts budgets.
  if (["malformed", "too_large"].includes(v.expect) && v.name !== "five max-calls") {
    assert.throws(() => new Token(v.token), { code: v.expect }, v.name);
    return "refused";
  }
  const token = new Token(v.token), beside = v.beside ?? [], whole = token.withDischarges(...beside);
  assert.equal(token.text(), v.token, v.name);
  assert.equal(whole.text(), parse(bytes(v), ...beside.map((token) => bytes({ token }))).text(), v.name);
  assert.equal(whole.missing().length > 0, v.expect === "discharge_required", v.name);
  const authentic = chain(v) === token.branch;
  if (v.expect === "unknown_key") {
    assert(token.audience !== "corp" || v.no_key, v.name);
    return "without a key";
  }
  assert.deepEqual([token.audience, authentic], ["corp", v.expect !== "bad_signature"], v.name);
  if (!authentic) return "forged";
  if (new Date(v.request.now) < token.notAfter) return "authentic";
  assert.equal(v.expect, "expired", v.name);
  return "expired";
}

test("vectors", () => {
  const count = (kinds) => kinds.reduce((n, kind) => ({ ...n, [kind]: (n[kind] ?? 0) + 1 }), {});
  assert.deepEqual(Object.fromEntries(files.map((f) => [f, count(json(f).map(check))])), json("../../sdk/vectors.json"));
});

test("no token outlives either clock", async (t) => {
  let wall = 0, monotonic = 0;
  t.mock.method(Date, "now", () => wall);
  t.mock.method(performance, "now", () => monotonic);
  const authority = { call: async () => ({ token: good[0].token, expires_in: 900 }) };
  const run = new Run({ authority }, new Token(good[0].token), Key.generate(), []), first = await run.token("corp");
  assert.equal(await run.token("corp"), first);
  wall += 1e6; // suspended
  const second = await run.token("corp");
  assert.notEqual(second, first);
  monotonic += 1e6; // the wall clock was set back
  assert.notEqual(await run.token("corp"), second);
  authority.call = async () => {
    wall += 1e6; // suspended while renewing
    throw new WritError("unreachable", "");
  };
  monotonic += 5e5;
  await assert.rejects(run.token("corp"), { code: "unreachable" });
});

test("narrow", () => {
  const token = new Token(good[0].token);
  assert.notEqual(token.narrow([]).branch, token.narrow([]).branch);
  assert.doesNotMatch(token + inspect(token) + JSON.stringify(token), /writ_|Buffer/);
  assert.throws(() => token.narrow([""]), { code: "malformed" });
  assert.throws(() => token.narrow([], "a b"), { code: "malformed" });
  assert.throws(() => token.narrow(["a".repeat(40000)]), { code: "too_large" });
  assert.throws(() => token.narrow(Array(64).fill("action read")), { code: "too_large" });
});

test("fuzz", () => {
  for (let i = 0; i < 5000; i++) {
    const r = createHash("sha256").update(String(i)).digest(), raw = bytes(good[i % good.length]), at = r.readUInt16BE(1) % raw.length;
    try {
      const token = parse(raw.subarray(0, at), r.subarray(0, r[3] % 2), raw.subarray(at + [0, 1, 1, 999][r[4] % 4]));
      assert.deepEqual(token.append(["a"]).conditions, [...token.conditions, "a"]);
    } catch (e) {
      if (!["malformed", "too_large"].includes(e.code)) throw e;
    }
  }
});
