# The Anthropic API. Actions: generate, read, write. A resource is the path after /v1.
# The members of a JSON body are arguments: argument model prefix claude-haiku.
# Administration is left out. A route without a cost is refused under max-units.
name: anthropic
credential: {header: X-Api-Key, format: "{}"}
environment:
  urls: {ANTHROPIC_BASE_URL: "https://api.anthropic.com"}
  keys: [ANTHROPIC_API_KEY]
units:
  tokens:
    "*": {input: 1, output: 1}
  # Dollars for a million tokens, which is usd-micro for one. These are the standard prices as
  # LiteLLM 1.114.2 lists them. Compare them with your contract: docs/budgets.md.
  usd-micro:
    claude-fable-5: {input: 10, cached: 1, written: 12.5, written_long: 20, output: 50}
    claude-fable-5-1: {input: 10, cached: 0.25, written: 12.5, written_long: 20, output: 50}
    claude-fable-5-2: {input: 8, cached: 0.2, written: 10, written_long: 16, output: 40}
    claude-haiku-4-5: {input: 1, cached: 0.1, written: 1.25, written_long: 2, output: 5}
    claude-haiku-5-5: {input: 0.1, cached: 0.01, written: 0.125, written_long: 0.2, output: 0.5, large: {above: 100000, input: 5, output: 5}}
    claude-opus-4-5: {input: 5, cached: 0.5, written: 6.25, written_long: 10, output: 25}
    claude-opus-4-6: {input: 5, cached: 0.5, written: 6.25, written_long: 10, output: 25}
    claude-opus-4-7: {input: 5, cached: 0.5, written: 6.25, written_long: 10, output: 25}
    claude-opus-4-8: {input: 5, cached: 0.5, written: 6.25, written_long: 10, output: 25}
    claude-opus-5: {input: 5, cached: 0.5, written: 6.25, written_long: 10, output: 25}
    claude-opus-5-5: {input: 4, cached: 0.2, written: 5, written_long: 8, output: 20}
    claude-sonnet-4-5: {input: 3, cached: 0.3, written: 3.75, written_long: 6, output: 15}
    claude-sonnet-4-6: {input: 3, cached: 0.3, written: 3.75, written_long: 6, output: 15}
    claude-sonnet-5: {input: 2, cached: 0.2, written: 2.5, written_long: 4, output: 10}
    claude-sonnet-5-5: {input: 2, cached: 0.1, written: 2.5, written_long: 4, output: 10}
hosts:
- origin: https://api.anthropic.com
  routes:
  - match: POST /v1/messages
    action: generate
    version: none
    resource: messages
    json: true
    query: {beta: bool}
    cost:
      model: model
      margin: 1024 # the provider adds instructions for tools
      output: {limit: [max_tokens]}
      stream: {flag: stream, last: [message_stop]}
      usage:
        at: [usage]
        early: message.usage
        input: [input_tokens, cache_read_input_tokens, cache_creation_input_tokens]
        cached: cache_read_input_tokens
        written: cache_creation_input_tokens
        written_long: cache_creation.ephemeral_1h_input_tokens
        output: output_tokens
      unbilled: [400, 401, 403, 404, 413, 429, 529]
      members: [messages, cache_control, context_management, diagnostics, inference_geo, metadata, output_config,
        output_format, service_tier, speed, stop_sequences, system, temperature, thinking, tool_choice, tools, top_k, top_p]
      only:
        context_management.edits.type: [clear_tool_uses_20250919, clear_thinking_20251015]
        inference_geo: [global]
        messages.content.type: [text, thinking, redacted_thinking, tool_use, tool_result]
        messages.content.content.type: [text]
        speed: [standard]
        system.type: [text]
        tools.type: [custom]
      extra: # the provider scales an image down, and adds the definitions of these tools
        messages.content.type: {image: 8000}
        messages.content.content.type: {image: 8000}
        tools.type: {bash_20250124: 2000, text_editor_20250728: 2000}
  - {match: "POST /v1/messages/count_tokens", action: read, resource: messages/count_tokens, json: true, query: {beta: bool}, cost: free}
  - {match: "GET /v1/models", action: read, resource: models, any_query: true, cost: free}
  - {match: "GET /v1/models/{model}", action: read, resource: "models/{model}", any_query: true, cost: free}

  # A batch names its models inside its requests, so it has no arguments.
  - {match: "POST /v1/messages/batches", action: generate, resource: messages/batches, body: [application/json], any_query: true, created_in: [/id]}
  - {match: "GET /v1/messages/batches", action: read, resource: messages/batches, any_query: true, cost: free}
  - {match: "GET /v1/messages/batches/{id}", action: read, resource: "messages/batches/{id}", any_query: true, cost: free}
  - {match: "GET /v1/messages/batches/{id}/results", action: read, resource: "messages/batches/{id}/results", any_query: true, cost: free}
  - {match: "POST /v1/messages/batches/{id}/cancel", action: write, resource: "messages/batches/{id}/cancel", any_query: true, cost: free}
  - {match: "GET /v1/files", action: read, resource: files, any_query: true, cost: free}
  - {match: "GET /v1/files/{id}", action: read, resource: "files/{id}", any_query: true, cost: free}
  - {match: "GET /v1/files/{id}/content", action: read, resource: "files/{id}/content", any_query: true, cost: free}
  - {match: "POST /v1/files", action: write, resource: files, body: [multipart/form-data], any_query: true, max_body: 536870912, created_in: [/id]}
  - {match: "DELETE /v1/files/{id}", action: write, resource: "files/{id}", any_query: true, cost: free}
