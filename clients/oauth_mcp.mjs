// The TypeScript SDK signs in. Arguments: the endpoint, the redirect URI, and maybe the URL of a
// metadata document. It prints "open URL", and reads the address at which the browser arrives.
import { createInterface } from 'node:readline';
import { UnauthorizedError } from '@modelcontextprotocol/sdk/client/auth.js';
import { Client } from '@modelcontextprotocol/sdk/client/index.js';
import { StreamableHTTPClientTransport } from '@modelcontextprotocol/sdk/client/streamableHttp.js';

const [endpoint, redirectUrl, clientMetadataUrl] = process.argv.slice(1);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
let information, tokens, verifier;
const authProvider = {
  redirectUrl, clientMetadataUrl,
  clientMetadata: { client_name: 'TypeScript', redirect_uris: [redirectUrl] },
  clientInformation: () => information, saveClientInformation: v => { information = v; },
  tokens: () => tokens, saveTokens: v => { tokens = v; },
  codeVerifier: () => verifier, saveCodeVerifier: v => { verifier = v; },
  redirectToAuthorization: url => console.log('open', url.href),
};
const transport = () => new StreamableHTTPClientTransport(new URL(endpoint), { authProvider });
const first = transport();
await new Client({ name: 'typescript', version: '1' }).connect(first).catch(e => { if (!(e instanceof UnauthorizedError)) throw e; });
await first.finishAuth(new URL((await lines.next()).value).searchParams.get('code'));

const client = new Client({ name: 'typescript', version: '1' });
await client.connect(transport());
const call = name => client.callTool({ name, arguments: {} }).then(r => r.isError ? 'failed' : 'ok', e => e.code);
console.log(tokens.scope, await call('list_allowed_directories'));
const old = tokens.refresh_token;
tokens.access_token = 'ended'; // the SDK refreshes after a 401
console.log(await call('list_allowed_directories'), 'rotated', tokens.refresh_token !== old);
console.log('write', await call('write_file'));
await client.close();
console.log('done');
