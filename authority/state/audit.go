package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
)

// auditRecord is one record of the audit trail. It is JSON with the fields in this order, and
// holds no secret. Fields are permanent: append, never reorder.
type auditRecord struct {
	Version    int             `json:"v"`
	Index      uint64          `json:"index"` // of the Raft log
	At         int64           `json:"at"`    // stamp, Unix ms
	Action     string          `json:"action"`
	Actor      string          `json:"actor"`
	ActorFor   string          `json:"actor_audience,omitempty"` // audience of the token, if a holder revoked it; empty for operators
	ActorToken string          `json:"actor_token,omitempty"`
	ActorPoint string          `json:"actor_branch,omitempty"` // the last branch of its chain
	Request    string          `json:"request,omitempty"`
	Token      string          `json:"token,omitempty"`
	Branch     string          `json:"branch,omitempty"`
	Audience   string          `json:"audience,omitempty"`
	Subject    string          `json:"subject,omitempty"`
	Owner      string          `json:"owner,omitempty"`
	Purpose    string          `json:"purpose,omitempty"`
	Auditor    string          `json:"auditor,omitempty"`
	Agent      json.RawMessage `json:"agent,omitempty"`
	NotAfter   int64           `json:"not_after,omitempty"` // Unix ms
	Caveats    []string        `json:"caveats,omitempty"`
	Parent     string          `json:"parent,omitempty"`
	Actors     []string        `json:"actors,omitempty"`
	Kind       string          `json:"kind,omitempty"` // of a revocation
	Holder     string          `json:"holder,omitempty"`
	Device     string          `json:"device,omitempty"`
	Epoch      uint32          `json:"epoch,omitempty"`
	Generation uint32          `json:"generation,omitempty"`
	MintsFrom  int64           `json:"mints_from,omitempty"` // Unix ms
	Reason     string          `json:"reason,omitempty"`
	Reached    []string        `json:"reached,omitempty"` // tokens that were revoked with it
	ReachedAll int             `json:"reached_count,omitempty"`
	Lease      string          `json:"lease,omitempty"`
	Calls      uint64          `json:"calls,omitempty"` // leased or returned
	Unit       string          `json:"unit,omitempty"`  // of Calls, for a max-units budget
	Service    string          `json:"service,omitempty"`
	Audiences  []string        `json:"audiences,omitempty"`
	Derive     []string        `json:"derive,omitempty"`
	Keyless    bool            `json:"keyless,omitempty"`
	Expired    *expiredCounts  `json:"expired,omitempty"`
	Detail     string          `json:"detail,omitempty"`

	// Attestation.
	Policy        string          `json:"policy,omitempty"`
	PolicyVersion uint64          `json:"policy_version,omitempty"`
	Posture       json.RawMessage `json:"posture,omitempty"`
	Evidence      json.RawMessage `json:"evidence,omitempty"`
	Document      string          `json:"document,omitempty"` // SHA-256 of a policy, or of a bundle of roots

	Address string `json:"address,omitempty"` // of the caller of an exchange

	// Secrets.
	Secret   string   `json:"secret,omitempty"` // its name
	Revision int64    `json:"revision,omitempty"`
	Origins  []string `json:"origins,omitempty"`
	Members  []string `json:"members,omitempty"` // fingerprints of gateways

	Decision json.RawMessage `json:"decision,omitempty"` // of the policy: a policy.Verdict

	Approval string `json:"approval,omitempty"` // id of a request for approval
	Status   string `json:"status,omitempty"`   // of that request, afterwards

	// People and workloads.
	Act      []string `json:"act,omitempty"` // the agents that act for the subject, first to last
	Role     string   `json:"role,omitempty"`
	Flow     string   `json:"flow,omitempty"`
	Session  string   `json:"session,omitempty"`  // in which the person agreed
	Workload string   `json:"workload,omitempty"` // that brought the subject's token

	// Detectors. Kind is the finding's action.
	Finding   uint64             `json:"finding,omitempty"`
	Detector  string             `json:"detector,omitempty"`
	AgentName string             `json:"agent_name,omitempty"`
	Line      string             `json:"line,omitempty"`
	Watch     *api.WatchSettings `json:"watch,omitempty"`
}

type expiredCounts struct {
	Tokens      int `json:"tokens"`
	Revocations int `json:"revocations"`
	Leases      int `json:"leases"`
	Services    int `json:"services"`
	Requests    int `json:"requests"`
}

// maxReached bounds the ids in one record. The count is always complete.
const maxReached = 256

// audit appends a record to the trail.
func (a *applier) audit(h *Header, r auditRecord) {
	r.Version, r.Index, r.At, r.Actor = 1, a.index, h.now(), h.Actor.Name
	if h.Actor.Audience != api.AdminAudience {
		r.ActorFor = h.Actor.Audience
	} else if e := a.tokens.find(h.Actor.Token); e != nil && e.grant {
		r.ActorFor = "a grant" // its issuer chose the name, which may be an operator's too
	}
	r.ActorToken, r.Request = textOf(h.Actor.Token), textOf(h.Request)
	if h.Kind == KindJoinService {
		r.Request = "" // with the id, a spent join secret would get the credential again
	}
	if n := len(h.Actor.Branches); n > 0 {
		r.ActorPoint = h.Actor.Branches[n-1].String()
	}
	r.ReachedAll = len(r.Reached)
	r.Reached = r.Reached[:min(len(r.Reached), maxReached)]
	b := auditJSON(&r)
	if len(b) > audit.MaxRecord {
		// All present fields are bounded. This protects against a later field without a bound:
		// a record that the trail refuses would stop every node.
		sum := sha256.Sum256(b)
		b = auditJSON(&auditRecord{
			Version: r.Version, Index: r.Index, At: r.At, Action: r.Action, Actor: r.Actor, ActorToken: r.ActorToken,
			Token: r.Token, Detail: "too large to record; SHA-256 " + hex.EncodeToString(sum[:]),
		})
	}
	a.edge.Append(audit.RecordHash(b))
	a.records = append(a.records, b)
}

// auditJSON encodes a record without HTML escaping, which turns one byte into six.
func auditJSON(r *auditRecord) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(r); err != nil {
		panic("state: encoding: " + err.Error())
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}
