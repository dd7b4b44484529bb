// Writ for an agent's own code. Begin with Run.fromEnv. This package verifies no tokens.
export { Authority, type Approval, type Asking } from "./authority.js";
export { WritError } from "./error.js";
export { Key, type ProofOptions } from "./key.js";
export { Run, type RunOptions } from "./run.js";
export { Token, type ThirdParty } from "./token.js";
