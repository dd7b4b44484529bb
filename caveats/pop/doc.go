// Package pop makes callers prove that they hold the key in a holder caveat, so that a stolen
// token is worthless.
//
// A holder generates a key (GenerateKey) and gives its HolderKey to the issuer of the token.
// The token then has the caveat "holder jkt:…". The holder sends its requests through a
// Transport, which signs each one:
//
//	key, err := pop.GenerateKey(pop.Ed25519)
//	client := &http.Client{Transport: &guard.Transport{Source: guard.Static(t), Base: &pop.Transport{Signer: key}}}
//
// A service makes a Verifier and gives it to its guard:
//
//	proofs, err := pop.New(pop.Config{Origins: []string{"https://files.corp.example"}})
//	g, err := guard.New(verifier, guard.Possession(proofs))
//
// The guard for MCP takes the same option. The guard for gRPC has the Verifier in its Config,
// and documents the values that replace method and URI there.
//
// # DPoP
//
// A proof follows RFC 9449: a JWT in the field DPoP beside "Authorization: DPoP TOKEN". It is
// accepted if it passes all of these checks, which run in order of cost:
//
//   - there is one DPoP field, of at most 8 KiB;
//   - typ is dpop+jwt;
//   - alg is EdDSA (or Ed25519, its name in RFC 9864) for an Ed25519 key, or ES256 for a P-256 key;
//   - jwk has no private part, and the caveat names its thumbprint (RFC 7638);
//   - htm is exactly the method, and htu matches the URI;
//   - ath is the SHA-256 of the token exactly as presented, including discharges in the same text and
//     excluding discharges in fields of their own;
//   - iat is in whole seconds, at most MaxAge ago and at most Skew ahead;
//   - exp and nbf, if present, allow the current time;
//   - nonce is valid, if the service demands one;
//   - the signature is valid, in JOSE's form of 64 bytes;
//   - jti was not used with this key before.
//
// Unknown members are ignored. A duplicate member is refused, and so is crit. URLs in a header
// are never followed.
//
// htu is compared by the rules of section 4.3. These differences are ignored: query and
// fragment; the case of scheme and host; the default port of the scheme; the case of
// percent-encodings; and the encoding of unreserved characters. An empty path equals "/". Dot
// segments and user information are refused.
//
// Scheme and authority must be one of Config.Origins. The Host field is not enough, because the
// caller chooses it: another service of the same audience receives proofs made for itself, and
// could use them here. Behind a proxy that ends TLS, use the origin that clients see.
//
// A proof does not cover the body or the query. The request caveat (package caveats) covers
// both. Together, they allow one call by one holder.
//
// The exchange of a grant is an exception. For a request with a Writ-Request-Id, Transport adds
// the claims writ_rid (that id) and writ_body (the body's SHA-256, encoded like ath). Only the
// authority checks them.
//
// # Replay
//
// A proof is remembered until it is too old, by the SHA-256 of key and jti. The memory belongs
// to one process: two instances behind one name would each accept a proof once, within MaxAge.
// If that matters, let each instance demand nonces under its own key (NewNonces with nil), so
// that a proof is valid for one instance only. The memory is bounded. When it is full, it
// refuses calls as unavailable (503) and does not forget proofs. One subject can use at most a
// sixteenth of the free space.
//
// # Nonces
//
// The holder's clock sets iat, so a thief with brief access to a key can make proofs for later
// use. Nonces prevent that. A nonce is a time interval and a MAC over it. Instances need not
// store nonces, and instances with the same key accept each other's. A refusal has the error
// use_dpop_nonce and a nonce in the field DPoP-Nonce. Transport then tries again with it, once,
// if the body can be sent twice.
//
// # Session keys
//
// A key in a TPM takes tens of milliseconds for a signature. With NewSession, it signs a second
// key, in memory, for at most five minutes, and that key signs the calls. The proof then has
// one more member in its header, "dev.writ/session". This is a JWS of typ writ-session+jwt. Its
// jwk is the holder's key, and its claims are iat, exp (at most 300 s later), and cnf with the
// jkt of the session's key (RFC 7800). The session's key is the jwk of the proof itself.
//
// This binding is weaker: an attacker who reads the process's memory can make proofs until the
// session ends. So sessions are marked. The guard adds the fact "pop" to the context of the
// call, "direct" or "session". A token with "context pop is direct" beside its holder caveat
// refuses sessions at every service; Config.RefuseSessions refuses them at one service.
//
// # Mutual TLS
//
// A caveat "holder x5t:…" names the SHA-256 of a client certificate (RFC 8705 section 3.1). The
// TLS handshake proves its key. The server must request the certificate, with
// tls.RequestClientCert or a stricter setting; its issuer does not matter here.
// ClientCertificate creates one.
//
// Only the certificate of the connection that carried the request counts. A field in which a
// proxy reports the certificate of another connection is ignored, so mutual TLS ends where TLS
// ends.
//
// # Keeping a key
//
// A key that the process generates at its start (GenerateKey) is never on disk. A key file has
// mode 0600, and is refused if others can access it (WriteKeyFile, ReadKeyFile). On Linux,
// HardenProcess protects the memory from core dumps and from debuggers of the same user. Root
// can read every key except one in a TPM.
package pop
