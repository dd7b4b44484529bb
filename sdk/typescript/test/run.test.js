// clients/sdk_test.go provides the authority, the service, the grants and the approver.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chmodSync, copyFileSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { Authority, Key, Run, Token, WritError } from "@writ-dev/agent";

const { CLIENTS, DIR, IMPOSTOR, NEW_FINGERPRINT, NODE, REPOSITORY, SERVICE } = process.env;
const fails = (code, promise) => assert.rejects(promise, { code });
const failing = (code) => () => Promise.reject(new WritError(code, ""));
const approver = (choices) => (a) => fetch(`${SERVICE}/decide/${choices.shift()}?url=${a.url}`);

function later(seconds) {
  const now = performance.now.bind(performance);
  performance.now = () => now() + seconds * 1000;
}

async function open(name, options) {
  return Run.open(new Token(readFileSync(`${DIR}/${name}.grant`, "utf8").trim()), await Key.load(`${DIR}/${name}.key`), options);
}

async function call(run, name = "q3", body, signal) {
  const answer = await run.fetch("corp")(`${SERVICE}/files/${name}`, { method: body ? "PUT" : "GET", body, signal });
  return answer.ok ? answer.text() : (await answer.json()).code;
}

test("README", () => {
  const [, example] = readFileSync(REPOSITORY + "/sdk/typescript/README.md", "utf8").match(/```ts\n(.*?)```/s);
  const input = example.replaceAll("https://files.corp.example", SERVICE);
  assert.equal(execFileSync(process.execPath, ["--input-type=module"], { input, cwd: CLIENTS }).toString(), "q3\n403\n");
});

test("subagents", async () => {
  const run = await open("plain"), key = Key.generate();
  assert.equal((await run.token("mail")).audience, "mail");
  const branch = run.narrow("reader", { corp: ["action read", "max-calls 2"] });
  await fails("resource_denied", branch.token("mail"));
  assert.throws(() => run.narrow("all", { "*": [] }), { code: "config" });
  const grant = await branch.delegate(key.holder), below = branch.narrow("below", { corp: [] });
  await fails("holder_proof", Run.open(grant, Key.generate()));
  const remote = await Run.open(grant, key);
  const got = [await call(remote, "q3", "x"), await call(remote), await call(below), await call(branch)];
  assert.deepEqual(got, ["action_denied", "q3", "q3", "budget_exhausted"]);
  await branch.close();
  await fails("closed", call(below));
  later(500);
  await fails("revoked", remote.token("corp"));
  assert.equal(await call(run, "a b"), "a b");
});

test("close at the branch limit", async (t) => {
  const authority = new Authority(), key = Key.generate();
  const branch = (await open("plain", { authority })).narrow("a", { corp: [] });
  const grant = await branch.narrow("b", { corp: [] }).delegate(key.holder);
  t.mock.method(authority, "revoke", failing("branch_limit"), { times: 1 });
  await branch.close();
  await fails("revoked", Run.open(grant, key));
});

test("renewal", async () => {
  const authority = new Authority(), run = await open("plain", { authority });
  const [first, same] = await Promise.all([run.token("corp"), run.token("corp")]);
  assert.equal(first, same);
  assert.deepEqual([await call(run, "revoke-me"), await call(run)], ["revoke-me", "q3"]);
  const second = await run.token("corp");
  assert.notEqual(second.id, first.id);
  authority.call = failing("unreachable");
  later(500);
  assert.equal(await run.token("corp"), second);
  later(400);
  await fails("unreachable", run.token("corp"));
  delete authority.call;
  const third = await run.token("corp");
  later(500);
  assert.notEqual((await run.token("corp")).id, third.id);
  authority.call = failing("paused");
  later(500);
  await fails("paused", run.token("corp"));
  delete authority.call;
  assert.equal(await call(run), "q3");
});

test("attested", async () => {
  assert.equal(await call((await open("attested")).narrow("a", { corp: ["action read"] })), "q3");
});

test("approvals", async () => {
  const choices = ["call", "deny", "task"], run = await open("approved", { waiting: approver(choices) });
  assert.deepEqual([await call(run), await call(run, "q3", "good")], ["q3", "q3good"]);
  await fails("approval_denied", call(run, "q3", "evil"));
  assert.deepEqual([await call(run, "q3", "1"), await call(run, "q3", "2"), choices], ["q31", "q32", []]);
});

test("a signal ends the wait", async () => {
  const stop = new AbortController(), run = await open("approved", { waiting: () => stop.abort() });
  await assert.rejects(call(run, "q3", "x", stop.signal), { name: "AbortError" });
  await run.close();
});

test("single token", async () => {
  const run = await open("approved");
  const token = await new Authority().approve(await run.token("corp"), "", { waiting: approver(["task"]) });
  run.token = async () => token.narrow(["resource files/q3"]);
  assert.deepEqual([await call(run, "q3", "x"), await call(run, "q4")], ["q3x", "resource_denied"]);
});

test("secrets stay", async () => {
  const run = await open("plain", { authority: new Authority(undefined, NEW_FINGERPRINT) });
  await fails("fingerprint", open("plain", { authority: new Authority(IMPOSTOR) }));
  await fails("fingerprint", open("plain", { authority: new Authority(NODE, "0".repeat(64)) }));
  assert.equal((await run.fetch("corp")(SERVICE + "/redirect", { redirect: "follow" })).status, 307);
  await fails("plaintext", run.fetch("corp", () => assert.fail())("http://127.0.0.1.example/"));
  copyFileSync(DIR + "/plain.key", DIR + "/open.key");
  chmodSync(DIR + "/open.key", 0o644);
  await fails("config", Key.load(DIR + "/open.key"));
  await fails("config", Run.open(await run.token("corp"), run.key));
});
