# The OpenAI API. Actions: generate, read, write. A resource is the path after /v1.
# The members of a JSON body are arguments: argument model in gpt-6-luna gpt-6-sol.
# Administration, and all that hands out keys, is left out. A route without a cost is refused
# under max-units.
name: openai
credential: {header: Authorization, format: "Bearer {}"}
environment:
  urls: {OPENAI_BASE_URL: "https://api.openai.com/v1"}
  keys: [OPENAI_API_KEY]
units:
  tokens:
    "*": {input: 1, output: 1}
  # Dollars for a million tokens, which is usd-micro for one. These are the standard prices as
  # LiteLLM 1.114.2 lists them. Compare them with your contract: docs/budgets.md.
  usd-micro:
    gpt-4.1: {input: 2, cached: 0.5, output: 8}
    gpt-4.1-mini: {input: 0.4, cached: 0.1, output: 1.6}
    gpt-4o: {input: 2.5, cached: 1.25, output: 10}
    gpt-4o-2024-05-13: {input: 5, output: 15}
    gpt-4o-mini: {input: 0.15, cached: 0.075, output: 0.6}
    gpt-5: {input: 1.25, cached: 0.125, output: 10}
    gpt-5-mini: {input: 0.25, cached: 0.025, output: 2}
    gpt-5.1: {input: 1.25, cached: 0.125, output: 10}
    gpt-5.2: {input: 1.75, cached: 0.175, output: 14}
    gpt-5.3-codex: {input: 1.75, cached: 0.175, output: 14}
    gpt-5.4: {input: 2.5, cached: 0.25, output: 15, large: {above: 272000, input: 2, output: 1.5}}
    gpt-5.4-mini: {input: 0.75, cached: 0.075, output: 4.5}
    gpt-5.4-nano: {input: 0.2, cached: 0.02, output: 1.25}
    gpt-5.5: {input: 5, cached: 0.5, output: 30, large: {above: 272000, input: 2, output: 1.5}}
    gpt-5.6-luna: {input: 0.2, cached: 0.02, written: 0.25, output: 1.2, large: {above: 272000, input: 2, output: 1.5}}
    gpt-5.6-sol: {input: 5, cached: 0.5, written: 6.25, output: 30, large: {above: 272000, input: 2, output: 1.5}}
    gpt-5.6-terra: {input: 2, cached: 0.2, written: 2.5, output: 12, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6-astra: {input: 10, cached: 1, written: 12.5, output: 50, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6-luna: {input: 0.1, cached: 0.01, written: 0.125, output: 0.5, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6-sol: {input: 2, cached: 0.2, written: 2.5, output: 10, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6.1-sol: {input: 2, cached: 0.1, written: 2.5, output: 10, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6.1-terra: {input: 1, cached: 0.05, written: 1.25, output: 5, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6.2-astra: {input: 8, cached: 0.4, written: 10, output: 40, large: {above: 272000, input: 2, output: 1.5}}
    gpt-6.2-sol: {input: 2, cached: 0.1, written: 2.5, output: 10, large: {above: 272000, input: 2, output: 1.5}}
    text-embedding-3-large: {input: 0.13}
    text-embedding-3-small: {input: 0.02}
hosts:
- origin: https://api.openai.com
  routes:
  - match: POST /v1/chat/completions
    action: generate
    version: none
    resource: chat/completions
    json: true
    cost:
      model: model
      margin: 256
      output: {limit: [max_completion_tokens, max_tokens], default: 16384, times: "n"}
      stream: {flag: stream, ask: stream_options.include_usage, content: choices, last: ["[DONE]"]}
      usage:
        at: [usage]
        input: [prompt_tokens]
        cached: prompt_tokens_details.cached_tokens
        written: prompt_tokens_details.cache_write_tokens
        output: completion_tokens
      unbilled: &unbilled [400, 401, 403, 404, 413, 422, 429]
      members: [messages, frequency_penalty, function_call, functions, logit_bias, logprobs, metadata, modalities,
        parallel_tool_calls, presence_penalty, prompt_cache_key, prompt_cache_options, prompt_cache_retention,
        reasoning_effort, response_format, safety_identifier, seed, service_tier, stop, store, temperature,
        tool_choice, tools, top_logprobs, top_p, user, verbosity]
      only:
        messages.audio: []
        messages.content.type: [text, refusal]
        messages.content.image_url.detail: [auto, low, high]
        modalities: [text]
        prompt_cache_options.ttl: [30m]
        service_tier: [auto, default, flex]
        tools.type: [function, custom]
      extra: # the provider scales an image down, so its cost has a bound
        messages.content.type: {image_url: 50000}
  - match: POST /v1/responses
    action: generate
    version: none
    resource: responses
    json: true
    cost:
      model: model
      margin: 256
      output: {limit: [max_output_tokens], default: 16384}
      stream: {flag: stream, last: [response.completed, response.incomplete, response.failed]}
      usage:
        at: [usage, response.usage]
        input: [input_tokens]
        cached: input_tokens_details.cached_tokens
        written: input_tokens_details.cache_write_tokens
        output: output_tokens
      unbilled: *unbilled
      members: [input, background, include, instructions, max_tool_calls, metadata, parallel_tool_calls,
        prompt_cache_key, prompt_cache_options, prompt_cache_retention, reasoning, safety_identifier, service_tier,
        store, stream_options, temperature, text, tool_choice, tools, top_logprobs, top_p, truncation, user]
      only:
        background: ["false"]
        input.type: [message, reasoning, function_call, function_call_output, custom_tool_call, custom_tool_call_output]
        input.content.type: [input_text, output_text, reasoning_text, refusal]
        input.content.detail: [auto, low, high]
        input.output.type: [input_text]
        input.output.detail: [auto, low, high]
        prompt_cache_options.ttl: [30m]
        reasoning.mode: [standard]
        service_tier: [auto, default, flex]
        tools.type: [function, custom]
      extra:
        input.content.type: {input_image: 50000}
        input.output.type: {input_image: 50000}
      needs: # an id alone stands for a stored item
        input.id: [role, call_id, encrypted_content]
  - match: POST /v1/embeddings
    action: generate
    version: none
    resource: embeddings
    json: true
    cost:
      model: model
      usage: {at: [usage], input: [prompt_tokens]}
      unbilled: *unbilled
      members: [input, dimensions, encoding_format, user]
  - {match: "POST /v1/moderations", action: generate, version: none, resource: moderations, json: true, cost: free}
  - {match: "POST /v1/responses/compact", action: generate, version: none, resource: responses/compact, json: true}
  - {match: "POST /v1/completions", action: generate, version: none, resource: completions, json: true}
  - {match: "POST /v1/images/generations", action: generate, version: none, resource: images/generations, json: true}
  - {match: "POST /v1/images/edits", action: generate, version: none, resource: images/edits, body: [multipart/form-data]}
  - {match: "POST /v1/audio/speech", action: generate, version: none, resource: audio/speech, json: true}
  - {match: "POST /v1/audio/transcriptions", action: generate, version: none, resource: audio/transcriptions, body: [multipart/form-data]}
  - {match: "POST /v1/audio/translations", action: generate, version: none, resource: audio/translations, body: [multipart/form-data]}
  - {match: "GET /v1/realtime", action: generate, resource: realtime, query: {model: string}, websocket: true}
  - {match: "GET /v1/responses", action: generate, resource: responses, websocket: true}

  - {match: "GET /v1/models", action: read, resource: models, any_query: true, cost: free}
  - {match: "GET /v1/models/{model}", action: read, resource: "models/{model}", cost: free}
  - {match: "POST /v1/responses/input_tokens", action: read, resource: responses/input_tokens, json: true, cost: free}
  - {match: "GET /v1/responses/{id}", action: read, resource: "responses/{id}", any_query: true, cost: free}
  - {match: "GET /v1/responses/{id}/input_items", action: read, resource: "responses/{id}/input_items", any_query: true, cost: free}
  - {match: "POST /v1/responses/{id}/cancel", action: write, resource: "responses/{id}/cancel", cost: free}
  - {match: "DELETE /v1/responses/{id}", action: write, resource: "responses/{id}", cost: free}
  - {match: "GET /v1/files", action: read, resource: files, any_query: true, cost: free}
  - {match: "GET /v1/files/{id}", action: read, resource: "files/{id}", cost: free}
  - {match: "GET /v1/files/{id}/content", action: read, resource: "files/{id}/content", cost: free}
  - {match: "POST /v1/files", action: write, resource: files, body: [multipart/form-data], max_body: 536870912, created_in: [/id]}
  - {match: "DELETE /v1/files/{id}", action: write, resource: "files/{id}", cost: free}
