// Package peers connects a node to the other nodes of its cluster. It has the transport
// between them, the members' keys and addresses, and the file node.json, with which a node
// finds its peers after a restart.
package peers

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/quorum"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/raftstore"
)

// The calls between nodes, besides raftstore's. The numbers are part of the protocol: append
// new ones, never reorder.
const (
	MethodHello   = raftstore.FirstMethod     // → hello
	MethodForward = raftstore.FirstMethod + 1 // Forwarded → Answer
	MethodRecords = raftstore.FirstMethod + 2 // audit records, see audit.Trail
	MethodRecall  = raftstore.FirstMethod + 3 // []recall → nothing
	MethodMember  = raftstore.FirstMethod + 4 // state.MemberRecord of the caller, with its addresses → nothing

	MethodKeepUses  = raftstore.FirstMethod + 10 // these four: see package uses
	MethodListUses  = raftstore.FirstMethod + 11
	MethodEraseUses = raftstore.FirstMethod + 12
	MethodCountUses = raftstore.FirstMethod + 13
	MethodPeers     = raftstore.FirstMethod + 5 // → []api.ClusterPeer: the members
	MethodRoot      = raftstore.FirstMethod + 6 // RootRequest → keyring.Bootstrapped
	MethodRekey     = raftstore.FirstMethod + 7 // state.RekeyMember of the caller, without its Wrap → nothing

	MethodFinding  = raftstore.FirstMethod + 16 // state.Find → whether the state took it
	MethodProfiles = raftstore.FirstMethod + 17 // see package watch
)

// RootRequest asks the leader for a new root token.
type RootRequest struct {
	Node      string `json:"node"` // the node that asks; another node may forward the request
	EndOthers bool   `json:"end_others,omitempty"`
	// Key and Proof let the leader check the node's key. A follower may still accept a replaced one.
	Key   ed25519.PublicKey `json:"key"`
	Proof []byte            `json:"proof"`
}

func (r *RootRequest) statement() []byte {
	return fmt.Appendf(nil, "writ/v1/root-request %q %t", r.Node, r.EndOthers)
}

// Sign adds the proof of a node's key.
func (r *RootRequest) Sign(key ed25519.PrivateKey) {
	r.Key, r.Proof = key.Public().(ed25519.PublicKey), ed25519.Sign(key, r.statement())
}

// SignedBy reports whether the request proves this pinned key.
func (r *RootRequest) SignedBy(pin state.Digest) bool {
	return len(r.Key) == ed25519.PublicKeySize && state.PeerKeyDigest(r.Key) == pin && ed25519.Verify(r.Key, r.statement(), r.Proof)
}

// Sign adds the proof of this node's key to r.
func (p *Peers) Sign(r *RootRequest) { r.Sign(p.key) }

// Config configures Peers.
type Config struct {
	Node string // this node's name
	Dir  string // directory of node.json

	Listener net.Listener      // plain TCP; Open's transport closes it
	Address  string            // address of this node for peers
	API      string            // address of this node for clients
	Moved    map[string]string // new addresses of members that have moved, by name
	Profile  raftstore.Profile
	Dial     func(ctx context.Context, address string) (net.Conn, error) // nil: TCP

	Clock  func() time.Time
	Boot   func() int64 // nanoseconds since boot, suspend included
	Logger *slog.Logger
}

// Peers manages the connections to the other nodes of the cluster. It refuses all other
// nodes.
type Peers struct {
	Cluster   string // cluster id; known before there is a state
	Transport *raftstore.Transport

	cfg       Config
	recipient []byte
	machine   *state.Machine // nil until it is open; guarded by mu
	key       ed25519.PrivateKey

	mu    sync.Mutex
	cert  *tls.Certificate                // guarded by mu
	by    *keyring.Issuer                 // issuer of cert; nil: unknown, or self-signed; guarded by mu
	renew time.Time                       // guarded by mu
	ca    func() (*keyring.Issuer, error) // guarded by mu; nil until the CA's key is open
	file  *File                           // last written content; guarded by mu
	noted int64                           // time of the last change to file.Beside, since boot; guarded by mu
	heard map[string]string               // addresses that members reported but no record has yet; guarded by mu

	// told lists the peers as node.json or another node last reported them. It counts until a
	// quorum has confirmed the state. Before that, the state may be old: after a restart, it
	// is that of the last snapshot, and a node that was cut off is behind too. So a node that
	// joined later may be missing from the state, although it may be the leader or be needed
	// for a quorum.
	told   []api.ClusterPeer // guarded by mu
	toldAt int64             // since boot; guarded by mu
	reads  atomic.Pointer[quorum.Reads]
}

// Open starts to listen for peers. It accepts the peers in file at once, and others as soon
// as the state lists their keys as members'.
func Open(cfg Config, identity *seal.Identity, file *File) (*Peers, error) {
	p := &Peers{
		Cluster: file.Cluster, cfg: cfg, recipient: identity.Recipient().Bytes(),
		file: file, heard: make(map[string]string), told: file.Peers, toldAt: 1,
	}
	var err error
	if p.key, err = identity.PeerKey(); err != nil {
		return nil, err
	}
	if file.Certificate != nil {
		p.cert = &tls.Certificate{Certificate: [][]byte{file.Certificate, file.CA}, PrivateKey: p.key}
	}
	p.Transport, err = raftstore.NewTransport(raftstore.TransportConfig{
		NodeID: cfg.Node, Listener: cfg.Listener, Advertise: cfg.Address, Cluster: file.Cluster,
		Certificate: p.Certificate, Authorize: p.authorize, Removed: p.removed,
		Incarnation: p.incarnation, Superseded: p.superseded, Address: p.addressOf,
		Profile: cfg.Profile, Dial: cfg.Dial, Logger: cfg.Logger,
	})
	return p, err
}

// Record returns this node's record as a member.
func (p *Peers) Record() state.MemberRecord {
	return state.MemberRecord{
		ID: p.cfg.Node, Key: state.PeerKeyDigest(p.key.Public().(ed25519.PublicKey)), Recipient: p.recipient,
		Raft: p.cfg.Address, API: p.cfg.API, Voter: true, State: state.MemberActive,
	}
}

// authorize returns the id of the member at the other end. It checks only the key: members
// with expired certificates must still be able to form a quorum.
func (p *Peers) authorize(s tls.ConnectionState) (string, error) {
	leaf, digest := s.PeerCertificates[0], keyShown(s)
	id, ok := p.holder(digest)
	if !ok {
		return "", fmt.Errorf("no member of this cluster has the key %x", digest[:8])
	}
	// During the handshake the key is not proved yet, and a stranger could fill the log.
	if now := p.cfg.Clock(); s.HandshakeComplete && (now.After(leaf.NotAfter) || now.Before(leaf.NotBefore)) {
		p.cfg.Logger.Warn("a peer's certificate is out of date", "node", id, "not_before", leaf.NotBefore, "not_after", leaf.NotAfter)
	}
	return id, nil
}

// keyShown returns the digest by which members identify the key at the other end.
func keyShown(s tls.ConnectionState) state.Digest {
	return sha256.Sum256(s.PeerCertificates[0].RawSubjectPublicKeyInfo)
}

// removed reports whether the key at the other end belongs to a removed node.
func (p *Peers) removed(s tls.ConnectionState) bool {
	m := p.state()
	return m != nil && m.RemovedKey(keyShown(s))
}

// incarnation returns the number that unknown nodes are told. For the first incarnation it is
// 0, since that one left no node behind.
func (p *Peers) incarnation() uint64 {
	if m := p.state(); m != nil {
		if now := m.Cluster().Incarnation; now > 1 {
			return now
		}
	}
	return 0
}

// superseded reports whether the cluster has begun a new incarnation without this node. It is
// called when a member in the given incarnation does not know this node. That cluster was
// then recovered without this node, or restored from a state without it. There is no other
// explanation: all incarnations share one log, so a later one normally knows the members of
// an earlier one.
//
// There is an exception. A member may have been restored or recovered while the others still
// had a quorum. A node that had a quorum at that time, and still has it, continues. It stores
// the number of that incarnation and tells the others (see hello). An incarnation's number is
// the time at which it began.
func (p *Peers) superseded(incarnation uint64) bool {
	p.mu.Lock()
	later := p.file.Incarnation != 0 && incarnation > max(p.file.Incarnation, p.file.Beside)
	p.mu.Unlock()
	if !later {
		return false
	}
	f := p.reads.Load()
	if f == nil || f.Lasts() == 0 || p.cfg.Clock().Add(-f.Lasts()).UnixMicro() >= int64(incarnation) {
		return true
	}
	p.cfg.Logger.Warn("a node began a new incarnation beside this cluster, which has a quorum: take that node away", "incarnation", incarnation)
	p.GoOnBeside(incarnation)
	return false
}

// Beside returns the last incarnation whose members this node ignores: see File.
func (p *Peers) Beside() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.file.Beside
}

// besideEvery is the shortest interval between two writes of File.Beside. Peers send such an
// incarnation with each hello, which must not cause a write each time.
const besideEvery = time.Minute

// GoOnBeside stores that this cluster continues beside another incarnation. It writes at most
// once in besideEvery and ignores calls in between, since peers repeat them.
func (p *Peers) GoOnBeside(incarnation uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Boot()
	if incarnation <= p.file.Beside || p.noted != 0 && now-p.noted < int64(besideEvery) {
		return
	}
	p.noted = now
	file := *p.file
	file.Beside = incarnation
	if err := p.write(file, 0); err != nil {
		p.cfg.Logger.Warn("writing down an incarnation beside this cluster failed", "error", err)
	}
}

// holder returns the member to which a key belongs.
func (p *Peers) holder(digest state.Digest) (string, bool) {
	m := p.state()
	if m != nil && p.confirmed() != 0 {
		if r, ok := m.MemberByKey(digest); ok {
			return r.ID, true
		}
	}
	if m != nil && m.RemovedKey(digest) {
		return "", false
	}
	for _, known := range p.known() {
		if string(known.Key) == string(digest[:]) {
			return known.Node, true
		}
	}
	return "", false
}

// Confirm sets the quorum reads that confirm the state.
func (p *Peers) Confirm(reads *quorum.Reads) { p.reads.Store(reads) }

// confirmed returns the time at which the last successful quorum read began, or 0 if there
// was none.
func (p *Peers) confirmed() int64 {
	if f := p.reads.Load(); f != nil {
		return f.Begun()
	}
	return 0
}

// known returns the peers in p.told while that list counts.
func (p *Peers) known() []api.ClusterPeer {
	confirmed := p.confirmed()
	p.mu.Lock()
	defer p.mu.Unlock()
	if confirmed >= p.toldAt {
		return nil
	}
	return p.told
}

// Remember stores the list of peers, and the incarnation in which the state has this node as
// a member. If incarnation is 0, the old one stays.
func (p *Peers) Remember(list []api.ClusterPeer, incarnation uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	file := *p.file
	file.Peers = list
	return p.write(file, incarnation)
}

// RememberIncarnation stores only the incarnation.
func (p *Peers) RememberIncarnation(incarnation uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if incarnation <= p.file.Incarnation {
		return nil
	}
	return p.write(*p.file, incarnation)
}

// write needs mu.
func (p *Peers) write(file File, incarnation uint64) error {
	file.Incarnation = max(file.Incarnation, incarnation)
	if p.ca != nil && p.cert != nil {
		file.Certificate, file.CA = p.cert.Certificate[0], p.cert.Certificate[1]
	}
	if err := file.Write(p.cfg.Dir); err != nil {
		return err
	}
	p.file = &file
	return nil
}

// Learn asks the peers for nodes that joined recently.
func (p *Peers) Learn(ctx context.Context) {
	for node, address := range p.Others() {
		at := p.cfg.Boot()
		ctx, cancel := context.WithTimeout(ctx, quorum.SampleWait)
		b, err := p.Call(ctx, node, address, MethodPeers, struct{}{})
		cancel()
		var list []api.ClusterPeer
		if err == nil {
			err = json.Unmarshal(b, &list)
		}
		if err != nil || len(list) == 0 {
			continue
		}
		p.mu.Lock()
		p.told, p.toldAt = list, at
		p.mu.Unlock()
		return
	}
}

func (p *Peers) state() *state.Machine {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.machine
}

// SetState sets the state that lists the members' keys.
func (p *Peers) SetState(m *state.Machine) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.machine = m
}

// Hear stores an address that a member reported about itself. The address cannot be recorded
// in the state without a quorum, and a quorum may need this member. It is used only for
// dialing: the node at that address must still prove its key.
func (p *Peers) Hear(r *state.MemberRecord) {
	if !capability.ValidName(r.Raft, state.MaxAddress) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heard[r.ID] = r.Raft
}

// Seek tries the addresses that the operator configured for moved members. It uses those at
// which the member answers.
func (p *Peers) Seek(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for id, address := range p.cfg.Moved {
		if id == p.cfg.Node || p.addressOf(id) == address {
			continue
		}
		wg.Go(func() {
			if err := p.Transport.Reach(ctx, id, address); err == nil {
				p.Hear(&state.MemberRecord{ID: id, Raft: address})
			}
		})
	}
}

// ForgetHeard drops the reported addresses and uses those in the records. A member with
// another address reports it again.
func (p *Peers) ForgetHeard() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.heard)
}

// addressOf returns a member's last reported address.
func (p *Peers) addressOf(id string) string {
	p.mu.Lock()
	heard := p.heard[id]
	p.mu.Unlock()
	if heard != "" {
		return heard
	}
	if m := p.state(); m != nil {
		if r, ok := m.Member(id); ok {
			return r.Raft
		}
	}
	for _, known := range p.known() {
		if known.Node == id {
			return known.Raft
		}
	}
	return ""
}

// Others returns the peers that this node can call, with their addresses.
func (p *Peers) Others() map[string]string {
	all := make(map[string]string)
	for _, known := range p.known() {
		all[known.Node] = p.addressOf(known.Node)
	}
	if m := p.state(); m != nil && (len(all) == 0 || p.confirmed() != 0) {
		for _, r := range m.Members() {
			if r.State == state.MemberActive && r.ID != p.cfg.Node && all[r.ID] == "" {
				all[r.ID] = r.Raft
			}
		}
	}
	return all
}

// Records returns, for each peer, the function that requests audit records.
func (p *Peers) Records() map[string]audit.Ask {
	all := make(map[string]audit.Ask)
	for node, address := range p.Others() {
		all[node] = func(ctx context.Context, request []byte) ([]byte, error) {
			return p.Transport.Call(ctx, node, address, MethodRecords, request)
		}
	}
	return all
}

// Adopt sets the cluster's CA, which signs all later certificates.
func (p *Peers) Adopt(ca func() (*keyring.Issuer, error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ca = ca
	p.renew = time.Time{}
}

// Certificate returns this node's certificate for its peers. It is renewed after two thirds
// of its life, with the same key, since peers know the node by it. Until the CA's key is
// open, the node signs the certificate itself: peers check only the key.
func (p *Peers) Certificate() (*tls.Certificate, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.cfg.Clock()
	var ca *keyring.Issuer
	if p.ca != nil {
		var err error
		if ca, err = p.ca(); err != nil {
			p.cfg.Logger.Warn("opening the CA failed", "error", err)
		}
	}
	if p.cert != nil && (ca == nil || ca == p.by && now.Before(p.renew)) {
		return p.cert, nil
	}
	if ca == nil {
		return keyring.SelfSigned(p.cfg.Node, p.key, now)
	}
	chain, err := ca.Sign(p.cfg.Node, nil, p.key.Public(), now)
	if err != nil {
		return nil, err
	}
	p.cert, p.by, p.renew = &tls.Certificate{Certificate: chain, PrivateKey: p.key}, ca, now.Add(keyring.RenewAfter)
	return p.cert, nil
}

// Call calls a node at an address. The node need not be in the Raft configuration.
func (p *Peers) Call(ctx context.Context, node, address string, method byte, request any) ([]byte, error) {
	b, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	return p.Transport.Call(ctx, node, address, method, b)
}

// Handle registers h for calls of a method. It decodes the request and encodes the answer as
// JSON.
func Handle[Req, Ans any](p *Peers, method byte, h func(ctx context.Context, from string, req *Req) (*Ans, error)) {
	p.Transport.Handle(method, func(ctx context.Context, from string, request []byte) ([]byte, error) {
		req := new(Req)
		if err := json.Unmarshal(request, req); err != nil {
			return nil, err
		}
		answer, err := h(ctx, from, req)
		if err != nil {
			return nil, err
		}
		return json.Marshal(answer)
	})
}

// NotExecuted reports whether a failed call certainly had no effect.
func NotExecuted(err error) bool {
	if errors.Is(err, raftstore.ErrIndeterminate) {
		return false
	}
	for _, sure := range []error{raftstore.ErrNotLeader, raftstore.ErrUnreachable, raftstore.ErrRefused, raftstore.ErrBusy} {
		if errors.Is(err, sure) {
			return true
		}
	}
	return false
}
