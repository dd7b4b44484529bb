package authority

import (
	"context"
	"errors"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/raftstore"
)

// Errors of Open that an operator can fix.
var (
	// ErrKeyFile: the key file is missing, lies inside the data directory, or does not open
	// this node's keys. The detail says which of these.
	ErrKeyFile = keyring.ErrKeyFile
	// ErrNotFormed: the data directory holds no cluster and Bootstrap was not given.
	ErrNotFormed = datadir.ErrNotFormed
	// ErrConfig: the configuration is wrong.
	ErrConfig = datadir.ErrConfig
	// ErrUnfinished: a restore or a recovery in the data directory did not finish. Run it
	// again.
	ErrUnfinished = datadir.ErrUnfinished
	// ErrUnreached: no leader reached a new node within PeerConfig.JoinWait. The cluster keeps
	// its place: open the node again to continue.
	ErrUnreached = errors.New("authority: no leader reaches this node")
)

func invalid(detail string) *api.Error { return &api.Error{Code: api.CodeInvalid, Detail: detail} }

// serviceError adds an API code to an error of the layers below.
func serviceError(err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok {
		return e
	}
	if r, ok := errors.AsType[*capability.Refusal](err); ok {
		return &api.Error{Code: r.Code, Detail: r.Detail}
	}
	if c, ok := errors.AsType[capability.Code](err); ok {
		return &api.Error{Code: c, Err: err}
	}
	if errors.Is(err, capability.ErrBadIdentifier) {
		return &api.Error{Code: capability.CodeMalformed, Err: err}
	}
	const again = "retry with the same request id"
	switch {
	case errors.Is(err, raftstore.ErrDiskFull):
		return &api.Error{Code: api.CodeDiskFull, Detail: "the authority cannot write; nothing was done", Err: err}
	case errors.Is(err, raftstore.ErrIndeterminate):
		return &api.Error{Code: api.CodeIndeterminate, Detail: "the change may or may not have been made", Hint: again, Err: err}
	case errors.Is(err, raftstore.ErrNotLeader):
		return &api.Error{Code: api.CodeNotLeader, Detail: "this node does not lead; nothing was done", Hint: "try another node", Err: err}
	case errors.Is(err, raftstore.ErrClosed):
		return &api.Error{Code: capability.CodeUnavailable, Detail: "the node is shutting down; nothing was done", Err: err}
	case errors.Is(err, raftstore.ErrTooLarge):
		return &api.Error{Code: api.CodeInvalid, Detail: "the request is too large", Err: err}
	case errors.Is(err, state.ErrUnknownCommand):
		return &api.Error{Code: api.CodeInvalid, Detail: "the request holds text that is not UTF-8", Err: err}
	case errors.Is(err, state.ErrStamp):
		return &api.Error{Code: api.CodeOverloaded, Detail: "the clock is behind the cluster's; nothing was done", Err: err}
	case errors.Is(err, state.ErrTooOld):
		return &api.Error{Code: api.CodeTooOld, Detail: "take a snapshot", Err: err}
	case errors.Is(err, audit.ErrRange):
		return &api.Error{Code: api.CodeNotFound, Detail: "outside the audit log", Err: err}
	case errors.Is(err, audit.ErrCorrupt):
		return &api.Error{Code: api.CodeAuditCorrupt, Detail: "the node's audit files hold data that it never wrote", Hint: "keep a copy, and compare with a checkpoint kept elsewhere", Err: err}
	case errors.Is(err, audit.ErrArchived):
		return &api.Error{Code: api.CodeNotFound, Detail: "the record is archived; its hash remains", Hint: "it is in a file that writ audit archive has made: writ audit verify --archive FILE", Err: err}
	case errors.Is(err, caveats.ErrCondition):
		return &api.Error{Code: api.CodeInvalid, Detail: err.Error()}
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return &api.Error{Code: capability.CodeUnavailable, Detail: "gave up waiting", Err: err}
	}
	return &api.Error{Code: api.CodeInternal, Err: err}
}
