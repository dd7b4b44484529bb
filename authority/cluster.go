package authority

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/internal/keyring"
	"github.com/writ-dev/writ/authority/internal/peers"
	"github.com/writ-dev/writ/authority/internal/propose"
	"github.com/writ-dev/writ/authority/internal/quorum"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/raftstore"
)

const (
	// DefaultClusterTokenTTL is the default lifetime of a node's join token.
	DefaultClusterTokenTTL = time.Hour
	maxClusterTokenTTL     = state.MaxJoinTTL * time.Millisecond

	// reconcileEvery is how often the leader compares Raft's configuration with the members'
	// records.
	reconcileEvery = time.Second
)

// PrepareJoin makes the identity of a node that will join a cluster, or reads the one that it
// made before. It returns the request to send with the join token. Errors: ErrConfig,
// ErrKeyFile, raftstore.ErrNotEmpty.
func PrepareJoin(cfg Config, token string) (*api.ClusterJoinRequest, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	if cfg.Peers == nil || cfg.Peers.Listener == nil {
		return nil, fmt.Errorf("%w: a node that joins needs Peers", ErrConfig)
	}
	formed, err := datadir.Formed(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if formed {
		return nil, fmt.Errorf("%w: %s", raftstore.ErrNotEmpty, cfg.Dir)
	}
	identity, err := cfg.keyFile().ReadOrMake(cfg.Rand)
	if err != nil {
		return nil, err
	}
	defer identity.Destroy()
	key, err := identity.PeerKey()
	if err != nil {
		return nil, err
	}
	r := &api.ClusterJoinRequest{
		Token: token, Node: cfg.NodeID, PublicKey: key.Public().(ed25519.PublicKey), Recipient: identity.Recipient().Bytes(),
		Raft: cfg.Peers.address(), API: cfg.Peers.API,
	}
	r.Proof = ed25519.Sign(key, r.JoinStatement())
	return r, nil
}

// nodeFile returns the node file, which describes the cluster until this node has a state. If
// there is no file yet, it writes one.
func (a *Authority) nodeFile(ctx context.Context, formed bool, identity *seal.Identity) (*peers.File, error) {
	cfg := a.cfg
	file, err := peers.ReadFile(cfg.Dir)
	switch {
	case err != nil:
		return nil, err
	case file == nil && formed:
		cfg.Clock = a.steady.Wall
		if file, err = foundCluster(ctx, cfg, identity); err != nil {
			return nil, err
		}
	case file != nil && file.Node != cfg.NodeID:
		return nil, fmt.Errorf("%w: %s is of node %q", ErrConfig, cfg.Dir, file.Node)
	case file != nil:
		return file, nil
	case cfg.Joined != nil:
		j := cfg.Joined
		file = &peers.File{Cluster: j.Cluster, Node: cfg.NodeID, Certificate: j.Certificate, CA: j.CA, Peers: j.Peers}
	default:
		file = &peers.File{Node: cfg.NodeID}
		if file.Cluster, err = a.newClusterID(); err != nil {
			return nil, err
		}
	}
	for _, p := range file.Peers {
		if len(p.Key) != len(state.Digest{}) {
			return nil, fmt.Errorf("%w: the key of peer %q", ErrConfig, p.Node)
		}
	}
	return file, file.Write(cfg.Dir)
}

// foundCluster turns a stopped node that was formed without peers into the first member of its
// cluster. It returns its node file.
func foundCluster(ctx context.Context, cfg Config, identity *seal.Identity) (_ *peers.File, err error) {
	n := cfg.node()
	o, err := n.Open(ctx, "")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, o.Close()) }()
	for _, m := range o.State.Members() {
		if m.ID != cfg.NodeID {
			return nil, fmt.Errorf("%w: %s is of a cluster, and has lost its %s", ErrConfig, cfg.Dir, peers.FileName)
		}
	}
	keys, _ := o.State.SealedState()
	key, _, err := keyring.Unwrap(o.State.Cluster().ID, keys, identity)
	if err != nil {
		return nil, err
	}
	key.Destroy()
	member, err := n.Member(identity, cfg.Peers.address(), cfg.Peers.API)
	if err != nil {
		return nil, err
	}
	if err := o.Do(ctx, state.KindSetMember, o.Stamp(), &state.SetMember{Member: *member}); err != nil {
		return nil, err
	}
	return &peers.File{Cluster: o.State.Cluster().ID, Node: cfg.NodeID}, nil
}

// awaitState waits until the state names the cluster and holds the cluster key wrapped for this
// node, or until this node may form the cluster.
func (a *Authority) awaitState(ctx context.Context) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	learn := time.NewTicker(500 * time.Millisecond)
	defer learn.Stop()
	wait := newStateWait(a.cfg)
	for {
		changed := a.machine.Changed()
		if r, ok := a.machine.Member(a.cfg.NodeID); ok && r.State == state.MemberRemoved {
			return fmt.Errorf("%w: node %q", raftstore.ErrRemoved, a.cfg.NodeID)
		}
		// The wrapped key in the state may still be for the previous key of this node.
		if w := a.machine.SealedKey(state.PurposeWrap+a.cfg.NodeID, 0); a.machine.Cluster().ID != "" && w != nil && bytes.Equal(w.Public, a.peers.Record().Recipient) {
			return nil
		}
		if a.cfg.Bootstrap && a.store.IsLeader() && a.machine.Cluster().ID == "" {
			return nil
		}
		if err := a.store.Status().Err; err != nil {
			return err
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-learn.C:
			// The peers may have moved, or may look for this node at its old address.
			a.peers.Learn(ctx)
			a.announce(ctx)
			if err := wait.on(a.store.Leader()); err != nil {
				return err
			}
		case <-ctx.Done():
			return fmt.Errorf("waiting for the cluster's state: %w", ctx.Err())
		}
	}
}

// stateWait is a node's wait for the cluster's state: its time limit, and its messages in the
// log. The limit counts only the time in which no leader reaches the node.
type stateWait struct {
	cfg   Config
	heard time.Time // when a leader last reached the node
	say   time.Time // when to log next that the node waits
}

// A waiting node logs first after sayWaiting, then every sayWaitingAgain.
const (
	sayWaiting      = 5 * time.Second
	sayWaitingAgain = time.Minute
)

func newStateWait(cfg Config) *stateWait {
	now := time.Now()
	return &stateWait{cfg: cfg, heard: now, say: now.Add(sayWaiting)}
}

// on continues the wait, with or without a leader. It returns an error if waiting is useless.
func (w *stateWait) on(leader, _ string) error {
	now := time.Now()
	if leader != "" {
		w.heard = now
	}
	limit := cmp.Or(w.cfg.Peers.JoinWait, DefaultJoinWait)
	if w.cfg.Joined != nil && now.Sub(w.heard) >= limit {
		return fmt.Errorf("%w: %v long, at %s", ErrUnreached, limit, w.cfg.Peers.address())
	}
	if !now.Before(w.say) {
		w.cfg.Logger.Warn("waiting for the cluster's state: a majority of the voters must be up and reach this node", "leader", leader, "address", w.cfg.Peers.address())
		w.say = now.Add(sayWaitingAgain)
	}
	return nil
}

// startPeers starts the work that only a node with peers does.
func (a *Authority) startPeers(ctx context.Context) {
	a.peers.Adopt(a.keys.Issuer)
	peers.Handle(a.peers, peers.MethodHello, a.answerHello)
	a.peers.Transport.Handle(peers.MethodRecords, func(_ context.Context, _ string, request []byte) ([]byte, error) { return a.trail.Answer(request) })
	peers.Handle(a.peers, peers.MethodRecall, a.answerRecall)
	peers.Handle(a.peers, peers.MethodMember, a.answerMember)
	peers.Handle(a.peers, peers.MethodPeers, a.answerPeers)
	peers.Handle(a.peers, peers.MethodRoot, a.answerRoot)
	peers.Handle(a.peers, peers.MethodRekey, a.answerRekey)
	a.work.Go(func() { a.watchClock(ctx) })
	a.work.Go(func() { a.watchMembers(ctx) })
	a.work.Go(func() { a.keepMembers(ctx) })
	a.work.Go(func() { a.askAround(ctx) })
}

// answerPeers lists the members, if this node's state is fresh.
func (a *Authority) answerPeers(_ context.Context, from string, _ *struct{}) (*[]api.ClusterPeer, error) {
	if !a.fresh.Fresh() {
		return nil, raftstore.ErrNotLeader
	}
	list := peers.Members(a.machine, from)
	return &list, nil
}

// Compact writes a snapshot of the state now, and drops the log before it except for
// Config.TrailingLogs entries.
func (a *Authority) Compact(ctx context.Context) error { return a.store.Snapshot(ctx) }

// watchMembers writes the list of members to disk, and closes the connections of removed
// members. It first waits for a quorum to confirm the state: until then the list on disk is
// newer.
func (a *Authority) watchMembers(ctx context.Context) {
	a.report("writing down the incarnation", a.peers.RememberIncarnation(a.memberIn()))
	if a.fresh.Wait(ctx) != nil {
		return
	}
	var seen uint64
	for {
		changed := a.machine.Changed()
		if now := a.machine.MemberChanges(); now != seen {
			seen = now
			a.peers.ForgetHeard()
			a.report("writing down the peers", a.peers.Remember(peers.Members(a.machine, a.cfg.NodeID), a.memberIn()))
			a.peers.Transport.Reauthorize()
			a.wakeReconcile()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// memberIn returns the incarnation, if the state lists this node as a member with its present
// key. Otherwise it returns 0.
func (a *Authority) memberIn() uint64 {
	own := a.peers.Record()
	if r, ok := a.machine.MemberByKey(own.Key); ok && r.ID == own.ID {
		return a.machine.Cluster().Incarnation
	}
	return 0
}

func (a *Authority) wakeReconcile() {
	select {
	case a.reconcileNow <- struct{}{}:
	default:
	}
}

// keepMembers applies the members' records to Raft's configuration while this node leads. It
// also keeps the address in this node's own record up to date.
func (a *Authority) keepMembers(ctx context.Context) {
	tick := time.NewTicker(reconcileEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-a.reconcileNow:
		case leads := <-a.store.LeaderChanges():
			if leads {
				// Sample the clocks now, so that the first change need not wait for it.
				_, _ = a.mayPropose(a.cfg.Clock())
			}
		case <-ctx.Done():
			return
		}
		a.announce(ctx)
		if a.store.IsLeader() {
			a.reconcile(ctx)
		} else {
			a.absences.Forget()
		}
	}
}

// askAround calls the other members while this node follows no leader. If the node was removed
// while it was unreachable, they refuse the call and say so (see
// raftstore.TransportConfig.Removed). Other answers do not matter. A voter calls them anyway to
// be elected; a replica does not.
func (a *Authority) askAround(ctx context.Context) {
	tick := time.NewTicker(reconcileEvery)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if leader, _ := a.store.Leader(); leader == "" {
			a.peers.Learn(ctx) // the leader may have joined since
			asking, cancel := context.WithTimeout(ctx, quorum.SampleWait)
			a.askHellos(asking, func(string, quorum.Hello, int64, int64) {})
			cancel()
		}
	}
}

// announce updates the address in this node's record, if it is wrong. A follower sends it to
// any peer that it reaches.
func (a *Authority) announce(ctx context.Context) {
	own := a.peers.Record()
	old, known := a.machine.Member(own.ID)
	if known && old.Raft == own.Raft && old.API == own.API {
		return
	}
	a.peers.Seek(ctx)
	ctx, cancel := context.WithTimeout(ctx, quorum.SampleWait)
	defer cancel()
	if a.store.IsLeader() {
		if known {
			own.Voter, own.State = old.Voter, old.State
		}
		_, err := a.setMember(ctx, system(), own)
		a.report("telling the cluster this node's address", err)
		return
	}
	for node, address := range a.peers.Others() {
		if _, err := a.peers.Call(ctx, node, address, peers.MethodMember, own); err == nil {
			return
		}
	}
}

// hearMember replaces answerMember before this node has a state. It only learns the caller's
// address, which may be enough to form a quorum.
func (a *Authority) hearMember(_ context.Context, from string, r *state.MemberRecord) (*struct{}, error) {
	if r.ID == from {
		a.peers.Hear(r)
	}
	return nil, raftstore.ErrNotLeader
}

// answerMember records the address of the caller. It ignores the rest of the record.
func (a *Authority) answerMember(ctx context.Context, from string, r *state.MemberRecord) (*struct{}, error) {
	if r.ID == from {
		a.peers.Hear(r)
	}
	if !a.store.IsLeader() {
		if r.ID != from {
			return nil, raftstore.ErrNotLeader // one hop
		}
		return new(struct{}), a.callLeader(ctx, peers.MethodMember, r, nil)
	}
	old, ok := a.machine.Member(r.ID)
	if !ok {
		return nil, raftstore.ErrUnknownMember
	}
	if old.Raft == r.Raft && old.API == r.API {
		return new(struct{}), nil
	}
	// A peer may pass on another member's address: members trust one another.
	old.Raft, old.API = r.Raft, r.API
	_, err := a.setMember(ctx, system(), old)
	return new(struct{}), err
}

func (a *Authority) setMember(ctx context.Context, c Call, r state.MemberRecord) (*state.MemberRecord, error) {
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindSetMember, c),
		Body:   &state.SetMember{Member: r},
	})
	if err != nil {
		return nil, err
	}
	return value.(*state.MemberRecord), nil
}

// reconcile makes the changes to Raft's configuration that the members' records ask for, as far
// as they are possible now. The next round finishes the rest, here or on the next leader.
//
// It changes nothing while an operator's change is being decided: the records may then hold a
// change that is about to be refused and undone.
func (a *Authority) reconcile(ctx context.Context) {
	if !a.deciding.TryLock() {
		return
	}
	defer a.deciding.Unlock()
	servers := make(map[string]raftstore.Member)
	for _, m := range a.store.Members(ctx) {
		servers[m.ID] = m
		a.absences.Note(m.ID, m.Err == nil)
	}
	for _, r := range a.machine.Members() {
		if r.State == state.MemberActive && a.machine.SealedKey(state.PurposeWrap+r.ID, 0) == nil {
			a.report("wrapping the cluster key for a node that has joined", a.wrapKey(ctx, system(), state.PurposeWrap+r.ID, r.Recipient))
		}
		m, in := servers[r.ID]
		var err error
		switch {
		case r.State == state.MemberLeaving:
			err = a.takeOut(ctx, system(), r.ID, "left", false)
		case r.State == state.MemberRemoved && in:
			err = a.store.Remove(ctx, r.ID, false)
		case r.State == state.MemberRemoved:
		case !in:
			err = a.store.AddNonvoter(ctx, r.ID, r.Raft)
		case m.Address != r.Raft:
			err = a.store.SetAddress(ctx, r.ID, r.Raft)
		case r.Voter && !m.Voter && m.Err == nil:
			err = a.store.Promote(ctx, r.ID, false)
		case !r.Voter && m.Voter:
			err = a.store.Demote(ctx, r.ID, false)
		}
		switch {
		case err == nil:
		case errors.Is(err, raftstore.ErrLagging), errors.Is(err, raftstore.ErrNotLeader), errors.Is(err, raftstore.ErrIndeterminate):
			a.cfg.Logger.Debug("a member is not yet as it should be", "node", r.ID, "error", err)
		default:
			a.report("changing the cluster's membership", err)
		}
	}
	a.raiseVersion(ctx, servers)
}

// versionFresh is how recently each member must have reported that it knows a version. A member
// that is away may come back with an older program.
const versionFresh = 5 * quorum.SampleEvery

// raiseVersion raises the cluster's version when every member reports that it knows the next
// one.
func (a *Authority) raiseVersion(ctx context.Context, servers map[string]raftstore.Member) {
	if a.machine.Version() >= state.Version {
		return
	}
	for id := range servers {
		s, ok := a.clocks.Of(id)
		if id != a.cfg.NodeID && (!ok || s.Version < state.Version || a.cfg.Boot()-s.At > int64(versionFresh)) {
			return
		}
	}
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindRaiseVersion, system()),
		Body:   &state.RaiseVersion{Version: state.Version},
	})
	a.report("raising the cluster's version", err)
}

// clusterError adds the API's error codes to the errors of a change of membership.
func clusterError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raftstore.ErrQuorum):
		return &api.Error{Code: api.CodeConflict, Detail: "the voters that would be left and answer are no majority", Hint: "bring a node back first, or use force", Err: err}
	case errors.Is(err, raftstore.ErrLagging):
		return &api.Error{Code: api.CodeConflict, Detail: "the node does not answer, or has yet to catch up; it becomes a voter when it has", Err: err}
	case errors.Is(err, raftstore.ErrUnknownMember):
		return &api.Error{Code: api.CodeNotFound, Detail: "no such node", Err: err}
	}
	return serviceError(err)
}

var errAlone = &api.Error{Code: api.CodeConflict, Detail: "this node runs without an address for peers", Hint: "give it one (peer_listen) and start it again: the others can join then"}

// ClusterToken makes a single-use token with which one node can join.
func (a *Authority) ClusterToken(ctx context.Context, c Call, req *api.ClusterTokenRequest) (*api.ClusterTokenResponse, error) {
	if a.peers == nil {
		return nil, errAlone
	}
	ttl := time.Duration(req.TTLSeconds) * time.Second
	switch {
	case req.TTLSeconds == 0:
		ttl = DefaultClusterTokenTTL
	case req.TTLSeconds < 0 || req.TTLSeconds > int64(maxClusterTokenTTL/time.Second):
		return nil, invalid("ttl_seconds: at most 7 days")
	}
	bindings := c.bindings()
	token, err := a.joinSecret(c, "a node")
	if err != nil {
		return nil, err
	}
	value, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindAddJoinToken, c),
		Compose: func(at propose.Time) (any, error) {
			return &state.AddJoinToken{Hash: sha256.Sum256([]byte(token)), Until: at.Now + ttl.Milliseconds(), Voter: !req.Replica, Bindings: bindings}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	fingerprint := a.CAFingerprint()
	return &api.ClusterTokenResponse{
		Token: token, CAFingerprint: fmt.Sprintf("%x", fingerprint), Expires: millis(value.(*state.JoinTokenRecord).Until),
	}, nil
}

// JoinCluster adds a record for a new node, and answers with its certificate and its peers. The
// token is the authorization and is checked first: a caller without a valid one costs one hash,
// and leaves nothing in the log. The leader wraps the cluster key for the node afterwards (see
// reconcile).
func (a *Authority) JoinCluster(ctx context.Context, c Call, req *api.ClusterJoinRequest) (*api.ClusterJoinResponse, error) {
	if a.peers == nil {
		return nil, errAlone
	}
	body := &state.JoinMember{Hash: sha256.Sum256([]byte(req.Token)), Member: state.MemberRecord{
		ID: req.Node, Key: state.PeerKeyDigest(req.PublicKey), Recipient: req.Recipient, Raft: req.Raft, API: req.API, State: state.MemberActive,
	}}
	if err := a.machine.MayJoin(body.Hash, body.Member, a.now()); err != nil {
		return nil, serviceError(err)
	}
	if len(req.PublicKey) != ed25519.PublicKeySize || !capability.ValidName(req.Node, 50) ||
		!ed25519.Verify(req.PublicKey, req.JoinStatement(), req.Proof) {
		return nil, invalid("the request is not signed by the key that it names")
	}
	if _, err := seal.RecipientFromBytes(req.Recipient); err != nil {
		return nil, invalid("recipient: no X25519 public key")
	}
	c.Caller, c.Request = system().Caller, capability.TokenID{} // a repeated token is the same request
	if _, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindJoinMember, c),
		Body:   body,
	}); err != nil {
		return nil, err
	}
	ca, err := a.keys.Issuer()
	if err != nil {
		return nil, serviceError(err)
	}
	chain, err := ca.Sign(req.Node, nil, ed25519.PublicKey(req.PublicKey), a.cfg.Clock())
	if err != nil {
		return nil, serviceError(err)
	}
	answer := &api.ClusterJoinResponse{Cluster: a.peers.Cluster, Certificate: chain[0], CA: chain[1]}
	answer.Peers = peers.Members(a.machine, req.Node)
	a.wakeReconcile()
	return answer, nil
}

// member returns a member that is not removed.
func (a *Authority) member(id string) (state.MemberRecord, error) {
	if a.peers == nil {
		return state.MemberRecord{}, errAlone
	}
	r, ok := a.machine.Member(id)
	if !ok || r.State == state.MemberRemoved {
		return r, &api.Error{Code: api.CodeNotFound, Detail: "no such node"}
	}
	return r, nil
}

// SetVoter gives a node a vote, or takes it away. A node that has yet to catch up gets its vote
// afterwards. The answer has the present status.
func (a *Authority) SetVoter(ctx context.Context, c Call, id string, voter bool) (*api.NodeStatus, error) {
	a.deciding.Lock()
	defer a.deciding.Unlock()
	r, err := a.member(id)
	if err != nil {
		return nil, err
	}
	if !voter && a.lastVoter(id) {
		return nil, &api.Error{Code: api.CodeConflict, Detail: "it is the last voter"}
	}
	before := r
	if r.Voter != voter {
		r.Voter = voter
		if _, err := a.setMember(ctx, c, r); err != nil {
			return nil, err
		}
	}
	if voter {
		err = a.store.Promote(ctx, id, false)
	} else if err = a.store.Demote(ctx, id, false); errors.Is(err, raftstore.ErrQuorum) {
		// Undo a refused change. Otherwise it would be made later, when there is a majority for
		// it.
		_, back := a.setMember(ctx, c, before)
		a.report("keeping the vote of a node that cannot lose it", back)
	}
	if err != nil && !errors.Is(err, raftstore.ErrNotLeader) { // the next leader continues
		return nil, clusterError(err)
	}
	return a.nodeStatus(ctx, id)
}

func (a *Authority) lastVoter(id string) bool {
	voters := a.store.Status().Voters
	return len(voters) == 1 && voters[0] == id
}

// RemoveNode removes a node. Its name and its key are refused from then on (see
// state.MaxRemoved). Without force, the call is refused when the other nodes would lose their
// majority. Removing a removed node is not an error: the first answer may have been lost
// together with the node.
func (a *Authority) RemoveNode(ctx context.Context, c Call, id string, force bool) error {
	a.deciding.Lock()
	defer a.deciding.Unlock()
	r, err := a.member(id)
	switch {
	case r.State == state.MemberRemoved:
		return nil
	case err != nil:
		return err
	case a.lastVoter(id):
		return &api.Error{Code: api.CodeConflict, Detail: "it is the last voter"}
	}
	before := r
	if r.State == state.MemberActive {
		r.State = state.MemberLeaving
		if _, err := a.setMember(ctx, c, r); err != nil {
			return err
		}
	}
	err = a.takeOut(ctx, c, id, "removed by an operator", force)
	if errors.Is(err, raftstore.ErrQuorum) {
		_, back := a.setMember(ctx, c, before)
		a.report("keeping a node that cannot be removed", back)
	}
	if errors.Is(err, raftstore.ErrNotLeader) {
		return nil // the removed node led; the next leader finishes
	}
	return clusterError(err)
}

// takeOut removes a leaving member from Raft's configuration, and then marks it as removed.
func (a *Authority) takeOut(ctx context.Context, c Call, id, reason string, force bool) error {
	if err := a.store.Remove(ctx, id, force); err != nil && !errors.Is(err, raftstore.ErrUnknownMember) {
		return err
	}
	_, err := a.proposer.Propose(ctx, &propose.Change{
		Header: header(state.KindRemoveMember, c),
		Body:   &state.RemoveMember{ID: id, Reason: reason},
	})
	return err
}

// Lead transfers the leadership to a voter.
func (a *Authority) Lead(ctx context.Context, c Call, id string) (*api.NodeStatus, error) {
	if _, err := a.member(id); err != nil {
		return nil, err
	}
	// A leader without space for the record must still be able to hand over.
	_, err := a.proposer.Propose(ctx, &propose.Change{Header: header(state.KindLead, c), Body: &state.Lead{Node: id}})
	if err != nil && !errors.Is(err, api.CodeDiskFull) {
		return nil, err
	}
	if err := a.store.TransferLeadership(ctx, id); err != nil {
		return nil, clusterError(err)
	}
	return a.nodeStatus(ctx, id)
}

func (a *Authority) nodeStatus(ctx context.Context, id string) (*api.NodeStatus, error) {
	for _, n := range a.ClusterStatus(ctx).Nodes {
		if n.Node == id {
			return &n, nil
		}
	}
	return nil, &api.Error{Code: api.CodeNotFound, Detail: "no such node"}
}

// ClusterStatus returns the cluster's status as this node sees it.
func (a *Authority) ClusterStatus(ctx context.Context) *api.ClusterStatus {
	cluster, raft := a.machine.Cluster(), a.store.Status()
	status := &api.ClusterStatus{
		Cluster: cluster.ID, Incarnation: cluster.Incarnation, Version: a.machine.Version(), Node: a.cfg.NodeID,
		Leader: raft.Leader, Term: raft.Term, Nodes: []api.NodeStatus{},
	}
	servers := make(map[string]raftstore.Member)
	for _, m := range a.store.Members(ctx) {
		servers[m.ID] = m
	}
	for _, r := range a.machine.Members() {
		m, in := servers[r.ID]
		n := api.NodeStatus{
			Node: r.ID, State: r.State, Voter: m.Voter, Wanted: r.Voter, Leader: m.Leader, Raft: r.Raft, API: r.API,
			Joined: millis(r.Joined), Answers: in && m.Err == nil, AwaySeconds: int64(a.absences.Of(r.ID).Seconds()), Lag: m.Lag, RoundUs: m.RoundTrip.Microseconds(), DiskFull: m.DiskFull,
		}
		switch {
		case m.Err != nil:
			n.Error = m.Err.Error()
		case r.ID == a.cfg.NodeID:
			n.Version, n.SkewMs = state.Version, a.clocks.Skew().Milliseconds()
		default:
			if s, ok := a.clocks.Of(r.ID); ok {
				n.Version, n.SkewMs = s.Version, s.Skew.Milliseconds()
			}
		}
		status.Nodes = append(status.Nodes, n)
	}
	return status
}
