import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { inspect } from "node:util";
import { Token } from "@writ-dev/agent";

const dir = (process.env.REPOSITORY ?? "../..") + "/testdata/vectors/";
const files = readdirSync(dir).filter((f) => f.endsWith(".json") && f !== "caveat-ids.json");
const vectors = files.flatMap((f) => JSON.parse(readFileSync(dir + f))), good = vectors.filter((v) => v.expect === "ok");
const bytes = (v) => Buffer.from(v.token.slice(5), "base64url");
const parse = (...parts) => new Token("writ_" + Buffer.concat(parts).toString("base64url"));
const hmac = (key, data) => createHmac("sha256", key).update(data).digest();

test("verdicts", () => {
  assert(vectors.length > 190);
  for (const v of vectors) {
    // Only a verifier counts budgets.
    if (["malformed", "too_large"].includes(v.expect) && v.name !== "five max-calls") {
      assert.throws(() => new Token(v.token), { code: v.expect }, v.name);
      continue;
    }
    const token = new Token(v.token);
    assert.equal(token.text(), v.token, v.name);
    assert.equal(token.withDischarges(...(v.beside ?? [])).missing().length > 0, v.expect === "discharge_required", v.name);
  }
});

test("chains", () => {
  let rebuilt = 0;
  for (const v of good) {
    const want = new Token(v.token), raw = bytes(v);
    const start = raw.indexOf(want.id.replaceAll("-", ""), "hex") - 9, end = start + 36 + want.audience.length + want.subject.length;
    if (want.root().missing().length || raw[start + 33]) continue; // issued caveats cannot be removed
    const key = hmac("macaroons-key-generator", Buffer.from(v.key, "hex"));
    const bare = parse(raw.subarray(0, end), Buffer.of(0, 0, 6, 32), hmac(key, raw.subarray(start, end)));
    assert.equal(bare.append(want.conditions).text(), v.token, v.name);
    v.branches?.forEach((branch, i) => assert.equal(bare.append(want.conditions.slice(0, i)).branch, branch));
    rebuilt++;
  }
  assert(rebuilt > 30);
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
