// oauth4webapi, which checks each answer strictly, with a key. It talks like oauth_mcp.mjs.
import { createInterface } from 'node:readline';
import * as oauth from 'oauth4webapi';

const [resource, redirect_uri] = process.argv.slice(1);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const http = { [oauth.allowInsecureRequests]: true }, endpoint = new URL(resource), none = oauth.None();
const server = await oauth.processResourceDiscoveryResponse(endpoint, await oauth.resourceDiscoveryRequest(endpoint, http));
const issuer = new URL(server.authorization_servers[0]);
const as = await oauth.processDiscoveryResponse(issuer, await oauth.discoveryRequest(issuer, { ...http, algorithm: 'oauth2' }));
const client = await oauth.processDynamicClientRegistrationResponse(await oauth.dynamicClientRegistrationRequest(as, { redirect_uris: [redirect_uri] }, http));
const keyed = { ...http, DPoP: oauth.DPoP(client, await oauth.generateKeyPair('ES256')) };

const verifier = oauth.generateRandomCodeVerifier(), state = oauth.generateRandomState();
console.log('open', as.authorization_endpoint + '?' + new URLSearchParams({
  client_id: client.client_id, redirect_uri, resource, state, response_type: 'code', dpop_jkt: await keyed.DPoP.calculateThumbprint(),
  code_challenge: await oauth.calculatePKCECodeChallenge(verifier), code_challenge_method: 'S256',
}));
const answer = oauth.validateAuthResponse(as, client, new URL((await lines.next()).value), state);
const first = await oauth.processAuthorizationCodeResponse(as, client, await oauth.authorizationCodeGrantRequest(as, client, none, answer, redirect_uri, verifier, keyed));
const refresh = async options => oauth.processRefreshTokenResponse(as, client, await oauth.refreshTokenGrantRequest(as, client, none, first.refresh_token, options)).catch(e => e.error);
const next = await refresh(keyed);
const call = options => oauth.protectedResourceRequest(next.access_token, 'POST', endpoint,
  new Headers({ 'Content-Type': 'application/json', Accept: 'application/json, text/event-stream' }), '{"jsonrpc":"2.0","id":1,"method":"ping"}', options,
).then(r => r.status, e => e.cause[0].parameters.error_description);
console.log(next.token_type, next.scope, await call(keyed));
console.log('without the key', await call(http), await refresh(http));
const introspection = await oauth.introspectionRequest(as, client, oauth.ClientSecretBasic(process.env.CREDENTIAL), next.access_token, http);
console.log('active', (await oauth.processIntrospectionResponse(as, client, introspection)).active);
await oauth.processRevocationResponse(await oauth.revocationRequest(as, client, none, first.refresh_token, http));
console.log('revoked', await refresh(keyed));
console.log('done');
