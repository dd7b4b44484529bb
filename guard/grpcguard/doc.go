// Package grpcguard puts capabilities in front of a gRPC server's methods,
// unary and streaming.
//
// Every method needs a mapping. The interceptors refuse a method without one, and
// Check, which is called before Serve, reports it:
//
//	g, err := grpcguard.New(verifier, grpcguard.Config{Methods: map[string]grpcguard.Method{
//		"/files.v1.Files/Get": {Action: "read", Resource: "files/{name...}", Arguments: true},
//	}})
//	s := g.NewServer()
//	pb.RegisterFilesServer(s, files)
//	err = g.Check(s)
//
// The handler gets the caller's Grant from guard.FromContext. It calls the next service
// with the call option grpc.PerRPCCredentials(grpcguard.Credentials(guard.Forward(…))).
//
// A mapped method refuses a message with an unknown field at any depth, because the next service
// may know the field. So update a server before its clients. The guard does not look into an Any.
//
// # Credentials
//
// A call has one authorization metadata value, "Bearer writ_…", and any number of
// writ-discharges. A request caveat names an HTTP request, so a gRPC call with such a
// token is refused with request_mismatch.
//
// gRPC reads the message of a call before it calls the guard. If a message takes longer
// than 100 ms, the guard receives the rest only from a caller that may make some call.
// The message of an open method may take a second. Otherwise the call ends as canceled.
// grpc.MaxRecvMsgSize bounds the size of each message.
//
// # Proof of possession
//
// With Config.Proofs the scheme is DPoP, and the proof (RFC 9449) is the single value
// of the metadata key dpop. A gRPC call is an HTTP request, so a proof has the same
// fields as over HTTP: htm is POST, and htu is "https://", the authority that the
// client dialed, and the full method name, such as
// https://files.corp.example/files.v1.Files/Get. The scheme is https even without TLS.
// The proof does not cover the message. If the server's nonce is missing, the ErrorInfo
// of the refusal has it as dpop_nonce. A TLS client certificate also proves a
// holder-bound token, with either scheme. A client passes the Prover that Prove returns
// to grpc.WithPerRPCCredentials.
//
// # Streams
//
// If the method's resource does not depend on a message, a stream is checked when it
// opens. Otherwise it is checked at its first message, and the handler can send nothing
// before that. Each later message is checked by its own fields. The token is checked
// again, without spending budgets, when a message is sent or received after
// Config.Recheck has passed. A stream costs one call of a budget. Under a log caveat,
// each message that is checked by its fields has its own line in the log.
//
// # Refusals
//
//	Unauthenticated    the codes that are 401 over HTTP: no credential, token,
//	                   key, proof, expiry, revocation, discharges
//	PermissionDenied   every other caveat, an exhausted budget, an unmapped method
//	ResourceExhausted  rate_limited, with the time to wait in RetryInfo
//	Unavailable        stale_revocations, unavailable, with RetryInfo of a second
//	InvalidArgument    a message or metadata that is ambiguous or malformed
//
// Each refusal has an ErrorInfo of the domain "writ". Its reason is the code. Its
// metadata has the reference under which the service's log has the explanation.
package grpcguard
