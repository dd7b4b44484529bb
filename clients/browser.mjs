// Drives Chromium. Each input line has a script and its arguments, each output line its result.
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

const browser = await chromium.launch({
  executablePath: process.argv[1],
  args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost, EXCLUDE *.localhost"],
});
const page = await browser.newPage({ viewport: { width: 900, height: 600 }, ignoreHTTPSErrors: true });
page.setDefaultTimeout(60_000);
const AsyncFunction = (async () => {}).constructor;
for await (const line of createInterface({ input: process.stdin })) {
  const { script, args } = JSON.parse(line);
  try {
    console.log(JSON.stringify({ value: String((await new AsyncFunction("page", "args", script)(page, args)) ?? "") }));
  } catch (e) {
    console.log(JSON.stringify({ error: `${e.message}\nat ${page.url()}:\n${await page.innerText("body").catch(String)}` }));
  }
}
await browser.close();
