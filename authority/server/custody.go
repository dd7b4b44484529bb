package server

import (
	"errors"
	"net/http"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/verify"
)

// custodyRoutes returns the endpoints for backups and key custody.
func custodyRoutes() []*route {
	post, get := http.MethodPost, http.MethodGet
	return []*route{
		{method: get, pattern: "/v1/cluster/backup", id: "saveBackup", summary: "Save a backup: a sealed file",
			needs: "backup cluster/backup", contentType: api.BackupType, lane: laneFree, stream: saveBackup},
		{method: get, pattern: "/v1/keys/recipients", id: "listRecipients", summary: "List the recipients of the cluster key",
			needs: "read keys", endpoint: withoutBody(nil, listRecipients)},
		{method: post, pattern: "/v1/keys/recovery", id: "setRecovery", summary: "Wrap the cluster key for an offline recovery recipient",
			needs: "seal keys/recovery", lane: laneRevocations,
			endpoint: withBody[api.RecoveryRequest](nil, setRecovery)},
		{method: post, pattern: "/v1/keys/cluster", id: "rotateClusterKey", summary: "Seal every key anew under a new cluster key",
			needs: "seal keys/cluster", lane: laneRevocations,
			endpoint: withBody[struct{}](nil, rotateClusterKey)},
		{method: get, pattern: "/v1/keys/ca", id: "showCA", summary: "Show by which fingerprint clients know the cluster",
			needs: "read keys", endpoint: withoutBody(nil, showCA)},
		{method: post, pattern: "/v1/keys/ca", id: "rotateCA", summary: "Give the cluster another CA, for which the one before vouches",
			needs: "seal keys/ca", lane: laneRevocations,
			endpoint: withBody[api.CARequest](nil, rotateCA)},
		{method: post, pattern: "/v1/keys/ca/retire", id: "retireCA", summary: "End the CA before: clients that pin it are refused",
			needs: "seal keys/ca", lane: laneRevocations,
			endpoint: withBody[struct{}](nil, retireCA)},
		{method: post, pattern: "/v1/cluster/nodes/{node}/remove-compromised", id: "removeCompromised", summary: "Remove a compromised node; every key, credential and token of before ends",
			needs: "seal nodes/NODE", lane: laneRevocations, params: []param{{name: "node", doc: "the node's name", path: true, required: true}},
			endpoint: withBody(func(x *exchange, _ *api.RemoveCompromisedRequest) (resources, error) { return nodeAccess(x) }, removeCompromised)},
	}
}

// backupWriteTimeout limits each write of a backup to the client.
const backupWriteTimeout = 30 * time.Second

// saveBackup streams a backup. If it fails after the first byte, the checksum at the
// end is missing.
func saveBackup(x *exchange) error {
	if err := x.clear([]string{"cluster", "backup"}); err != nil {
		return err
	}
	if !x.s.backup.TryLock() {
		return &api.Error{Code: api.CodeOverloaded, RetryAfter: 5 * time.Second, Detail: "another backup is being written"}
	}
	defer x.s.backup.Unlock()
	defer pauseHeader(x.ctx())()
	out := &backupWriter{x: x, control: http.NewResponseController(x.w)}
	_ = out.control.SetReadDeadline(time.Time{})
	err := x.s.a.Backup(x.ctx(), out)
	if err != nil && out.begun {
		x.s.log.Warn("a backup was not finished", "caller", x.call.Name, "error", err)
		panic(http.ErrAbortHandler) // the client sees a truncated response
	}
	return err
}

// backupWriter sets a deadline for each write, not for the whole backup.
type backupWriter struct {
	x       *exchange
	control *http.ResponseController
	begun   bool
}

// Write implements io.Writer.
func (w *backupWriter) Write(b []byte) (int, error) {
	// A thief who reads slowly must not hold up other backups after the revocation. An expired
	// credential cannot be revoked, so it ends the backup too.
	if err := w.x.judge(w.x.ctx(), new(verify.Grant), w.x.route.on); errors.Is(err, capability.CodeRevoked) || errors.Is(err, capability.CodeExpired) {
		return 0, credentialRefusal(err)
	}
	if !w.begun {
		w.begun = true
		w.x.w.Header().Set("Content-Type", api.BackupType)
		w.x.w.WriteHeader(http.StatusOK)
	}
	_ = w.control.SetWriteDeadline(time.Now().Add(backupWriteTimeout))
	return w.x.w.Write(b)
}

func listRecipients(x *exchange) (*api.RecipientList, error) { return x.s.a.Recipients(), nil }

func setRecovery(x *exchange, r *api.RecoveryRequest) (*api.RecipientList, error) {
	if len(r.Recipient) > 200 {
		return nil, capability.CodeTooLarge
	}
	if err := x.s.a.SetRecovery(x.ctx(), x.call, r.Recipient); err != nil {
		return nil, err
	}
	return x.s.a.Recipients(), nil
}

func rotateClusterKey(x *exchange, _ *struct{}) (*api.RecipientList, error) {
	if _, err := x.s.a.RotateClusterKey(x.ctx(), x.call); err != nil {
		return nil, err
	}
	return x.s.a.Recipients(), nil
}

func showCA(x *exchange) (*api.CAInfo, error) { return x.s.a.CA() }

func rotateCA(x *exchange, r *api.CARequest) (*api.CAInfo, error) {
	return x.s.a.RotateCA(x.ctx(), x.call, r)
}

func retireCA(x *exchange, _ *struct{}) (*api.CAInfo, error) {
	return x.s.a.RetireCA(x.ctx(), x.call)
}

func removeCompromised(x *exchange, r *api.RemoveCompromisedRequest) (*api.RemoveCompromisedResponse, error) {
	return x.s.a.RemoveCompromised(x.ctx(), x.call, x.r.PathValue("node"), r)
}
