"""The Python SDK signs in, like oauth_mcp.mjs. After a 403 it asks the person again."""

import asyncio
import sys
from urllib.parse import parse_qsl, urlsplit

import httpx2
from mcp import Client
from mcp.client.auth import OAuthClientProvider
from mcp.client.streamable_http import streamable_http_client
from mcp.shared.auth import AuthorizationCodeResult, OAuthClientMetadata


class Memory:
    tokens = info = None

    async def get_tokens(self):
        return self.tokens

    async def set_tokens(self, tokens):
        self.tokens = tokens

    async def get_client_info(self):
        return self.info

    async def set_client_info(self, info):
        self.info = info


async def browse(url):
    print("open", url)


async def arrived():
    return AuthorizationCodeResult(**dict(parse_qsl(urlsplit(input()).query)))


async def main(endpoint, redirect, document=None):
    kept = Memory()
    auth = OAuthClientProvider(endpoint, OAuthClientMetadata(client_name="Python", redirect_uris=[redirect]), kept, browse, arrived, document)
    async with httpx2.AsyncClient(auth=auth, timeout=60) as http, Client(streamable_http_client(endpoint, http_client=http)) as client:

        async def read():
            return "failed" if (await client.call_tool("list_allowed_directories", {})).is_error else "ok"

        print(kept.tokens.scope, await read())
        old, auth.context.token_expiry_time = kept.tokens.refresh_token, 1  # the SDK refreshes by its clock
        print(await read(), "rotated", str(kept.tokens.refresh_token != old).lower())
        await client.call_tool("write_file", {})
        print("now", kept.tokens.scope)
    print("done")


asyncio.run(main(*sys.argv[1:]))
