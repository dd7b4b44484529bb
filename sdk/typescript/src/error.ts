/** A failure with a stable code. status is the authority's HTTP status, or 0. */
export class WritError extends Error {
  override name = "WritError";
  constructor(readonly code: string, detail: string, readonly status = 0) {
    super(`${code}: ${detail}`);
  }
}

export const hasCode = (e: unknown, ...codes: string[]) => e instanceof WritError && codes.includes(e.code);
