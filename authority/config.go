package authority

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/export"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/authority/webhook"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/minter"
	"github.com/writ-dev/writ/raftstore"
)

// Defaults of Config.
const (
	DefaultBound       = 5 * time.Second
	DefaultRotateEvery = 24 * time.Hour
	// An entry holds up to 256 changes.
	DefaultSnapshotThreshold = 4096
)

// Config configures a node. Dir, NodeID and KeyFile are required.
type Config struct {
	// Dir holds all files but the key file: raft/, audit/, uses/ and state.db. Created with mode 0700.
	Dir string

	// NodeID is the permanent name of this node: 1 to state.MaxNodeID bytes of visible ASCII.
	NodeID string

	// KeyFile is the node's identity, which unwraps the cluster key. It must lie outside Dir,
	// so that a copy of Dir is useless without it. Created on Bootstrap.
	KeyFile string

	// Passphrase protects KeyFile. Nil: only the file's mode protects it.
	Passphrase func() ([]byte, error)

	// Protector protects KeyFile instead of a passphrase, for example with a TPM. It reads
	// files of its own kind and writes new ones. Nil: none.
	Protector seal.Protector

	// Bootstrap forms a cluster of one node if Dir holds no node yet. Otherwise it is ignored.
	Bootstrap bool

	// Recovery is an offline identity, in the form "writ-recipient-…", for which the cluster
	// key is also wrapped. Optional; only read on Bootstrap.
	Recovery string

	// Bound is the age of its revocations at which a verifier begins to deny. Only read on
	// Bootstrap. 0: DefaultBound. At least 100 ms.
	Bound time.Duration

	// RotateEvery is how long a master key mints tokens. 0: DefaultRotateEvery; negative: keys
	// rotate only on demand.
	RotateEvery time.Duration

	// KeepUses is how long the node stores reported calls, from 1 hour to 400 days, and MaxUsesBytes
	// bounds their files. 0: 30 days, and 10 GiB.
	KeepUses     time.Duration
	MaxUsesBytes int64

	// Peers configures the connections to other nodes. Nil: the node is alone.
	Peers *PeerConfig

	// Joined is the cluster's answer to the request of PrepareJoin. It is needed for the first
	// start of a node that joins a cluster.
	Joined *api.ClusterJoinResponse

	// Dischargers are the dischargers for which third-party caveats are made.
	Dischargers []Discharger

	// LaxPolicy makes the built-in policy allow everything. It is for one node that serves one
	// person. A pushed policy applies in any case.
	LaxPolicy bool

	// PolicyProgram is the path of writ-policy. Empty: beside this program, or in PATH.
	PolicyProgram string

	// SnapshotThreshold is the number of log entries between snapshots, and so the most that a
	// start replays. 0: DefaultSnapshotThreshold.
	SnapshotThreshold uint64

	// TrailingLogs is the number of entries that stay in the log before a snapshot, for nodes
	// that are slightly behind. 0: raftstore's default.
	TrailingLogs uint64

	// Hosts are the DNS names and IP addresses of the node's TLS certificate,
	// besides its node id, localhost and the loopback addresses.
	Hosts []string

	// PublicURL is the address of the listener for browsers and OAuth clients, without a path.
	// All nodes have the same one. Empty: nobody signs in.
	PublicURL string
	// ApprovalWebhook gets a link to each request for approval. It may be nil.
	ApprovalWebhook *webhook.Sender
	// Exports get the audit records and uses. All nodes have the same ones.
	Exports []*export.Target

	// Version is the program's version, as Status reports it. Optional.
	Version string

	// Clock is the proposer's clock. Nil: time.Now.
	Clock func() time.Time

	// Boot is the clock for freshness, in nanoseconds. It must continue during suspend and
	// never go back. Nil: the time since boot.
	Boot func() int64

	// Free returns the number of bytes that can still be written to Dir. It must be safe for
	// concurrent use. Nil: ask the file system.
	Free func() (uint64, error)

	// Rand is the source of ids, keys and nonces. Nil: crypto/rand.Reader.
	Rand io.Reader

	// Faults is for tests; see raftstoretest. Nil: no faults.
	Faults raftstore.Faults

	// OnFatal receives an error after which the process must end. Nil: log it and exit with
	// status 1.
	OnFatal func(error)

	// Logger receives the node's log. Nil: discard it.
	Logger *slog.Logger
}

func (cfg Config) keyFile() keyring.File {
	return keyring.File{Path: cfg.KeyFile, Passphrase: cfg.Passphrase, Protector: cfg.Protector}
}

// node returns the stopped node.
func (cfg Config) node() datadir.Node {
	return datadir.Node{Dir: cfg.Dir, Name: cfg.NodeID, Key: cfg.keyFile(), Clock: cfg.Clock, Rand: cfg.Rand, OnFatal: cfg.OnFatal, Logger: cfg.Logger}
}

// Discharger is a service that discharges third-party caveats.
type Discharger struct {
	Name      string // 1 to 64 bytes of visible ASCII
	Location  string // a hint in the caveat
	PublicKey minter.DischargerPublicKey
}

// Bootstrapped is the RootToken of a cluster and the CAFingerprint that clients pin.
type Bootstrapped = keyring.Bootstrapped

// Caller is the caller of a method, as the server's verifier identified it.
type Caller struct {
	Name     string                // subject of the credential
	Token    capability.TokenID    // of the credential
	Branches []capability.BranchID // every point of its chain
	Audience string                // of the credential: "writ"
	// Credential is the credential itself, as verified (Grant.Token). Issuing a
	// credential for the audience "writ" with a narrowed one needs it.
	Credential *capability.Token
}

// Call is a change that a Caller requests.
type Call struct {
	Caller
	// Request makes a retry harmless. It is a UUIDv7 that the caller chose, not older than
	// state.RequestWindow. Zero: none, and a retry is a new call.
	Request capability.TokenID
	// Body is the SHA-256 of the request. Another body under the same Request is refused.
	Body [32]byte
}

// PeerConfig configures a node's connections to the other nodes of its cluster.
type PeerConfig struct {
	// Listener accepts connections from peers, plain TCP. The node closes it. Required.
	Listener net.Listener

	// Advertise is the address for peers of this node, host:port. Empty: the Listener's
	// address. It may change from one start to the next.
	Advertise string

	// API is the address for clients of this node, host:port. Status reports it. Optional.
	API string

	// Moved has new addresses of other members, host:port by node name. It is needed when
	// several nodes moved at once, so that none can find another. The node tries them until the
	// cluster has recorded this node's address. It accepts an address only if the member there
	// proves its key. An entry for this node itself is ignored. Optional.
	Moved map[string]string

	// Profile sets Raft's timeouts. Empty: raftstore.ProfileLAN.
	Profile raftstore.Profile

	// Heartbeat, Election and Lease set single timeouts of Raft, as in raftstore.Config. If
	// they are 0, the Profile's apply; a Lease of 0 is half the Heartbeat.
	Heartbeat, Election, Lease time.Duration

	// JoinWait bounds how long a node that has just joined waits for a leader to reach it. A
	// node that starts again waits without a limit. 0: DefaultJoinWait.
	JoinWait time.Duration

	// Dial connects to a peer, for tests and proxies. Nil: TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// DefaultJoinWait is long enough for a failover, and for a busy machine.
const DefaultJoinWait = time.Minute

func (cfg *PeerConfig) address() string {
	if cfg.Advertise != "" {
		return cfg.Advertise
	}
	return cfg.Listener.Addr().String()
}

// openPeers begins to listen for the node's peers.
func openPeers(cfg Config, identity *seal.Identity, file *peers.File) (*peers.Peers, error) {
	if cfg.Peers.Listener == nil {
		return nil, fmt.Errorf("%w: Peers: no Listener", ErrConfig)
	}
	return peers.Open(peers.Config{
		Node: cfg.NodeID, Dir: cfg.Dir, Clock: cfg.Clock, Boot: cfg.Boot, Logger: cfg.Logger,
		Listener: cfg.Peers.Listener, Address: cfg.Peers.address(), API: cfg.Peers.API, Moved: cfg.Peers.Moved,
		Profile: cfg.Peers.Profile, Dial: cfg.Peers.Dial,
	}, identity, file)
}

func header(kind state.Kind, c Call) state.Header {
	return state.Header{
		Kind: kind, Request: c.Request, Body: c.Body,
		Actor: state.Actor{Name: c.Name, Token: c.Token, Branches: c.Branches, Audience: c.Audience, Needs: c.needs()},
	}
}

// system is the node itself as a caller.
func system() Call { return Call{Caller: Caller{Name: state.SystemActor}} }

// unlimited reports whether the caller is the node itself, or has the root token as it was issued.
func (c *Caller) unlimited() bool {
	return c.Token == (capability.TokenID{}) && c.Name == state.SystemActor || c.Name == state.RootSubject && len(c.Branches) == 1
}

// needs returns state.Actor.Needs for the caller.
func (c *Caller) needs() (needs []string) {
	if c.Credential == nil {
		return nil
	}
	in, err := c.Credential.Inspect()
	if err != nil {
		return []string{""} // no key meets this
	}
	for _, condition := range terms.Only(terms.FirstParty(allCaveats(in)), "holder", "device") {
		_, names, _ := strings.Cut(condition, " ")
		needs = append(needs, names)
	}
	return terms.Distinct(needs)
}

// bindings returns the holder keys and devices in the caller's credential and its discharges.
func (c *Caller) bindings() []string {
	return terms.Distinct(strings.Fields(strings.Join(c.needs(), " ")))
}
