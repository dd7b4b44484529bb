package authority

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/audit"
	"github.com/writ-dev/writ/authority/backup"
	"github.com/writ-dev/writ/authority/internal/datadir"
	"github.com/writ-dev/writ/authority/offline"
	"github.com/writ-dev/writ/authority/seal"
	"github.com/writ-dev/writ/authority/state"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
	"github.com/writ-dev/writ/capability/verify"
	"github.com/writ-dev/writ/raftstore"
)

// takeBackup returns a backup of a node.
func takeBackup(t *testing.T, a *Authority) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := a.Backup(t.Context(), &b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func openBackup(t *testing.T, b []byte) *backup.File {
	t.Helper()
	f, err := backup.Open(bytes.NewReader(b), int64(len(b)))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// verdict verifies a token with the node's own keys, revocations and registry.
func verdict(t *testing.T, a *Authority, text string) error {
	t.Helper()
	v, err := verify.New(a.keys.For(false), []string{"corp"}, a.checker,
		verify.WithRevocations(a.fresh.Revocations(a.machine.Revocations()), 0), verify.WithRegistry(registry{a.machine}), verify.WithBudgets(noBudgets{}))
	if err != nil {
		t.Fatal(err)
	}
	var g verify.Grant
	return v.VerifyText(t.Context(), &g, text, &verify.Request{Now: time.Now(), Action: "read"})
}

// noBudgets lets every call through. The tests ask the node for the remaining calls.
type noBudgets struct{}

func (noBudgets) Spend(context.Context, *verify.BudgetPath) (bool, error) { return false, nil }

// elsewhere returns the configuration of a node on another machine. Only the name is the same.
func elsewhere(t *testing.T, cfg Config) Config {
	dir := t.TempDir()
	cfg.Dir, cfg.KeyFile, cfg.Bootstrap = filepath.Join(dir, "data"), filepath.Join(dir, "key"), false
	return cfg
}

// TestRestoreLetsNothingComeBack: tokens that were revoked or spent after the backup stay
// invalid. This holds whether the restore keeps an epoch or not.
func TestRestoreLetsNothingComeBack(t *testing.T) {
	cfg := testConfig(t)
	recovery, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Recovery = recovery.Recipient().String()
	a, root := openNode(t, cfg)
	issue := func(caveats ...string) *api.TokenResponse {
		t.Helper()
		r, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest(caveats...))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	oldest, err := a.Audit().Checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	leaked, spent, good := issue("action read"), issue("max-calls 2"), issue("action read")
	service, err := a.AddService(t.Context(), Call{Caller: root}, &api.ServiceRequest{Name: "files", Audiences: []string{"corp"}})
	if err != nil {
		t.Fatal(err)
	}
	b := takeBackup(t, a)
	rootText := root.Credential.Text()
	strange, _ := openNode(t, testConfig(t))
	foreign, err := strange.Audit().Checkpoint()
	if err != nil {
		t.Fatal(err)
	}

	// After the backup: revoke, spend, join and issue.
	if _, err := a.Revoke(t.Context(), Call{Caller: root}, &revocation.Revocation{Kind: revocation.Token, Token: leaked.ID, Reason: "leaked"}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := a.Lease(t.Context(), Call{Caller: root}, leaseRequest(parse(t, spent.Token), 1)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := a.Join(t.Context(), Call{}, &api.JoinRequest{Name: "files", JoinSecret: service.JoinSecret}); err != nil {
		t.Fatal(err)
	}
	later := issue("action read")
	newest, err := a.Audit().Checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	closeNode(t, a)

	for _, tokens := range []*api.TokenResponse{leaked, spent, good} {
		if bytes.Contains(b, []byte(tokens.Token)) || bytes.Contains(b, tokens.ID[:]) {
			t.Error("a backup can be read without a key")
		}
	}
	if bytes.Contains(b, []byte("owner@corp.example")) {
		t.Error("a backup shows who owns what")
	}

	for name, checkpoint := range map[string]string{"older than the backup": oldest.Checkpoint, "of another log": foreign.Checkpoint, "none": "nonsense"} {
		r := offline.Options{Node: elsewhere(t, cfg).node(), Recovery: recovery, Checkpoint: []byte(checkpoint)}
		if _, err := offline.Restore(t.Context(), r, openBackup(t, b)); !errors.Is(err, ErrConfig) {
			t.Errorf("a checkpoint %s: %v", name, err)
		}
	}
	for _, keep := range [][]uint32{nil, {1}} {
		next := elsewhere(t, cfg)
		r := offline.Options{Node: next.node(), Recovery: recovery, KeepEpochs: keep, Checkpoint: []byte(newest.Checkpoint)}
		restored, err := offline.Restore(t.Context(), r, openBackup(t, b))
		if err != nil {
			t.Fatal(err)
		}
		if restored.Incarnation <= 1 || restored.Before != 1 || !slices.Equal(restored.Services, []string{"files"}) || len(restored.Ended) != 1-len(keep) {
			t.Errorf("%+v", restored)
		}
		n, _ := openNode(t, next)
		if n.CAFingerprint() != a.CAFingerprint() || restored.CAFingerprint != a.CAFingerprint() {
			t.Error("clients that pin the CA are locked out")
		}
		if e := n.machine.Epochs(); keep != nil && (e[0].Until != e[1].MintsFrom+state.MaxTTL.Milliseconds()+2*cfg.Bound.Milliseconds() || e[0].Revoked) {
			t.Errorf("a kept epoch mints no more, and ends with its last token: %+v", e)
		}
		newRoot := callerOf(t, n, restored.RootToken)
		var g verify.Grant
		if err := n.AdminVerifier().VerifyText(t.Context(), &g, rootText, &verify.Request{Now: time.Now()}); err == nil {
			t.Error("an operator's credential of before is good")
		}
		list, err := n.Tokens(t.Context(), TokenQuery{Audience: api.AdminAudience})
		if err != nil {
			t.Fatal(err)
		}
		for _, info := range list.Tokens {
			if good := info.ID == newRoot.Token; info.Revoked == good {
				t.Errorf("%s is listed as revoked: %v", info.Subject, info.Revoked)
			}
		}
		if at := n.cursor(); at.Incarnation != restored.Incarnation {
			t.Errorf("cursor %+v", at)
		}
		for name, token := range map[string]*api.TokenResponse{"revoked since": leaked, "spent since": spent, "issued before": good, "issued since": later} {
			err := verdict(t, n, token.Token)
			if keep == nil && err == nil {
				t.Errorf("a token %s is accepted", name)
			}
			if keep != nil && token == good && err != nil {
				t.Errorf("a token of a kept epoch: %v", err)
			}
			if keep != nil && token == later && !errors.Is(err, capability.CodeUnregistered) {
				t.Errorf("a token that the backup has not: %v", err)
			}
		}
		refused := capability.CodeUnknownKey
		if keep != nil {
			refused = capability.CodeBudgetExhausted
		}
		if _, err := n.Lease(t.Context(), Call{Caller: newRoot}, leaseRequest(parse(t, spent.Token), 1)); !errors.Is(err, refused) {
			t.Errorf("leasing calls of a token from before: %v, not %v", err, refused)
		}
		if _, err := n.Join(t.Context(), Call{}, &api.JoinRequest{Name: "files", JoinSecret: service.JoinSecret}); err == nil {
			t.Error("a join secret that was spent is good again")
		}
		if _, _, err := openBackup(t, takeBackup(t, n)).Inspect(recovery); err == nil {
			t.Error("the recovery recipient of the backup is back")
		}
		// The new incarnation works.
		fresh, err := n.Issue(t.Context(), Call{Caller: newRoot}, issueRequest("action read"))
		if err != nil || verdict(t, n, fresh.Token) != nil {
			t.Errorf("the new incarnation does not issue: %v, %v", err, verdict(t, n, fresh.Token))
		}
		if _, err := n.AddService(t.Context(), Call{Caller: newRoot}, &api.ServiceRequest{Name: "files", Audiences: []string{"corp"}}); err != nil {
			t.Errorf("the service cannot be added again: %v", err)
		}
		// The audit log continues from the newest checkpoint that anyone kept.
		first, err := n.Audit().Records(0, 2)
		if err != nil || string(first.Records[0]) != newest.Checkpoint || !strings.Contains(string(first.Records[1]), "restored from the backup of") {
			t.Errorf("the new audit log begins with %q, %v", first.Records, err)
		}
		checkpoint, err := n.Audit().Checkpoint()
		if err != nil {
			t.Fatal(err)
		}
		closeNode(t, n)
		verifier, err := audit.ParseVerifier(checkpoint.VerifierKey)
		if err != nil {
			t.Fatal(err)
		}
		known, err := audit.VerifyCheckpoint([]byte(checkpoint.Checkpoint), verifier)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := audit.VerifyDir(filepath.Join(next.Dir, "audit", path.Base(known.Origin)), verifier, known); err != nil {
			t.Error(err)
		}
		// It still works after a restart, from its own files.
		n, _ = openNode(t, next)
		if verdict(t, n, fresh.Token) != nil || verdict(t, n, leaked.Token) == nil && keep == nil {
			t.Error("a restart makes another state of it")
		}
		closeNode(t, n)
	}
}

// TestBackupOpensForItsRecipientsOnly: only its recipients can open a backup. A damaged file is
// refused before anything is written.
func TestBackupOpensForItsRecipientsOnly(t *testing.T) {
	const backupMagic = "writ backup 1\n"
	cfg := testConfig(t)
	a, root := openNode(t, cfg)
	if _, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest()); err != nil {
		t.Fatal(err)
	}
	b := takeBackup(t, a)
	identity, err := seal.ReadIdentityFile(cfg.KeyFile, nil)
	if err != nil {
		t.Fatal(err)
	}
	summary, meta, err := openBackup(t, b).Inspect(identity)
	if err != nil || summary.Tokens != 2 || meta.Index < summary.Index || !slices.Equal(summary.Epochs, []uint32{1}) {
		t.Errorf("%+v, %+v, %v", summary, meta, err)
	}
	h := openBackup(t, b).Header
	if h.Cluster != a.machine.Cluster().ID || h.Incarnation != 1 || h.Node != "n1" || !slices.Equal(h.Recipients(), []string{"n1"}) {
		t.Errorf("%+v", h)
	}
	stranger, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := openBackup(t, b).Inspect(stranger); !errors.Is(err, ErrKeyFile) {
		t.Errorf("a stranger's key: %v", err)
	}
	next := elsewhere(t, cfg)
	if _, err := offline.Restore(t.Context(), offline.Options{Node: next.node(), Recovery: stranger}, openBackup(t, b)); !errors.Is(err, ErrKeyFile) {
		t.Errorf("a stranger's key: %v", err)
	}
	if _, err := os.Stat(next.Dir); !errors.Is(err, fs.ErrNotExist) {
		t.Error("a refused restore has written something")
	}
	for i := 0; i < len(b); i += max(1, len(b)/97) {
		bad := bytes.Clone(b)
		bad[i] ^= 2
		if _, err := backup.Open(bytes.NewReader(bad), int64(len(bad))); !errors.Is(err, backup.ErrFormat) {
			t.Fatalf("byte %d altered: %v", i, err)
		}
		if _, err := backup.Open(bytes.NewReader(b[:i]), int64(i)); !errors.Is(err, backup.ErrFormat) {
			t.Fatalf("cut at %d: %v", i, err)
		}
	}
	// An attacker that corrects the checksum still cannot change the content.
	for _, at := range []int{len(backupMagic) + 20, len(b) - 100} {
		bad := bytes.Clone(b[:len(b)-32])
		bad[at] ^= 2
		sum := sha256.Sum256(bad)
		bad = append(bad, sum[:]...)
		f := openBackup(t, bad)
		if _, _, err := f.Inspect(identity); err == nil {
			t.Errorf("byte %d altered, and the checksum mended: accepted", at)
		}
		if _, err := offline.Restore(t.Context(), offline.Options{Node: next.node(), Recovery: identity}, f); err == nil {
			t.Errorf("byte %d altered, and the checksum mended: restored", at)
		}
		for _, path := range []string{next.Dir, next.KeyFile} {
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("byte %d altered: a refused restore has written %s", at, path)
			}
		}
	}
	other := bytes.Clone(b)
	other[len(backupMagic)-2] = '9'
	if _, err := backup.Open(bytes.NewReader(other), int64(len(other))); !errors.Is(err, backup.ErrFormat) || !strings.Contains(err.Error(), "another version") {
		t.Errorf("another version's: %v", err)
	}
	if _, err := offline.Restore(t.Context(), offline.Options{Node: cfg.node()}, openBackup(t, b)); !errors.Is(err, raftstore.ErrNotEmpty) {
		t.Errorf("over a node: %v", err)
	}
}

// TestUnfinishedRestore: a node does not start after an interrupted restore. The restore can be
// repeated.
func TestUnfinishedRestore(t *testing.T) {
	cfg := testConfig(t)
	a, _ := openNode(t, cfg)
	b := takeBackup(t, a)
	closeNode(t, a)
	next := elsewhere(t, cfg)
	next.KeyFile = cfg.KeyFile
	if _, err := offline.Restore(t.Context(), offline.Options{Node: next.node()}, openBackup(t, b)); err != nil {
		t.Fatal(err)
	}
	// Recreate the files that a kill just before the end leaves.
	if err := os.WriteFile(filepath.Join(next.Dir, datadir.Unfinished), []byte("restore\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Open(t.Context(), next); !errors.Is(err, ErrUnfinished) {
		t.Errorf("half restored, it opens: %v", err)
	}
	if _, err := offline.Recover(t.Context(), offline.Options{Node: next.node()}); !errors.Is(err, ErrUnfinished) {
		t.Errorf("half restored, it can be recovered: %v", err)
	}
	restored, err := offline.Restore(t.Context(), offline.Options{Node: next.node()}, openBackup(t, b))
	if err != nil {
		t.Fatal(err)
	}
	n, _ := openNode(t, next)
	callerOf(t, n, restored.RootToken)
}

// TestFailedRestore: a failed restore leaves everything as it was, whether it failed before or
// after its first write. A directory that existed before stays.
func TestFailedRestore(t *testing.T) {
	cfg := testConfig(t)
	recovery, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Recovery = recovery.Recipient().String()
	a, root := openNode(t, cfg)
	if _, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest()); err != nil {
		t.Fatal(err)
	}
	b, size := takeBackup(t, a), a.machine.Counts().Audit
	closeNode(t, a)
	forger, err := audit.NewSigner(a.machine.Cluster().Origin, make([]byte, audit.SeedSize))
	if err != nil {
		t.Fatal(err)
	}
	signed := func(size int64) []byte {
		c, err := audit.Checkpoint{Origin: forger.Name(), Size: size}.Sign(forger)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, k := range map[string]struct {
		ctx  context.Context
		r    offline.Options
		late bool
		want error
	}{
		"an older checkpoint":     {t.Context(), offline.Options{Checkpoint: signed(size - 1)}, false, ErrConfig},
		"no epoch":                {t.Context(), offline.Options{KeepEpochs: []uint32{0}}, false, api.CodeInvalid},
		"a forged checkpoint":     {t.Context(), offline.Options{Checkpoint: signed(size + 1)}, true, ErrConfig},
		"perhaps a later epoch":   {t.Context(), offline.Options{KeepEpochs: []uint32{2}}, true, api.CodeInvalid},
		"an operator who ends it": {ended, offline.Options{}, true, context.Canceled},
	} {
		next := elsewhere(t, cfg)
		k.r.Node, k.r.Recovery = next.node(), recovery
		restore := func() {
			t.Helper()
			_, err := offline.Restore(k.ctx, k.r, openBackup(t, b))
			if !errors.Is(err, k.want) || strings.Contains(err.Error(), "nothing is left in "+next.Dir) != k.late {
				t.Errorf("%s: %v", name, err)
			}
		}
		restore()
		for _, path := range []string{next.Dir, next.KeyFile} {
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s: %s is left: %v", name, path, err)
			}
		}
		if err := errors.Join(os.Mkdir(next.Dir, 0o700), seal.WriteIdentityFile(next.KeyFile, recovery, nil)); err != nil {
			t.Fatal(err)
		}
		restore()
		if left, err := os.ReadDir(next.Dir); err != nil || len(left) > 0 {
			t.Errorf("%s: in a directory that was there: %v, %v", name, left, err)
		}
		if _, err := seal.ReadIdentityFile(next.KeyFile, nil); err != nil {
			t.Errorf("%s: a key file that was there: %v", name, err)
		}
	}
}

// TestRefusedIncarnation: the error names an epoch that cannot be kept. No token is issued, and
// the restore can be repeated.
func TestRefusedIncarnation(t *testing.T) {
	cfg := testConfig(t)
	cfg.OnFatal = func(err error) { t.Errorf("it ends with %v", err) }
	a, _ := openNode(t, cfg)
	b := takeBackup(t, a)
	closeNode(t, a)
	next := elsewhere(t, cfg)
	next.KeyFile = cfg.KeyFile
	for name, begin := range map[string]func(keep ...uint32) (*offline.Result, error){
		"restored": func(keep ...uint32) (*offline.Result, error) {
			return offline.Restore(t.Context(), offline.Options{Node: next.node(), KeepEpochs: keep}, openBackup(t, b))
		},
		"recovered": func(keep ...uint32) (*offline.Result, error) {
			return offline.Recover(t.Context(), offline.Options{Node: cfg.node(), KeepEpochs: keep})
		},
	} {
		_, err := begin(7)
		if wantCode(t, err, api.CodeInvalid); !strings.Contains(err.Error(), "epoch 7 cannot be kept") {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := begin(1); err != nil {
			t.Errorf("%s, the second time: %v", name, err)
		}
	}
	for _, cfg := range []Config{cfg, next} {
		n, _ := openNode(t, cfg)
		if tokens := n.machine.Counts().Tokens; tokens != 2 { // the old root token and the new one
			t.Errorf("%d tokens", tokens)
		}
		closeNode(t, n)
	}
}

// TestTwoRestores: two restores of one backup are two incarnations. A replica of the first
// drops its data when it meets the second, even if that began very soon after.
func TestTwoRestores(t *testing.T) {
	cfg := testConfig(t)
	a, _ := openNode(t, cfg)
	b := takeBackup(t, a)
	closeNode(t, a)
	var first uint64
	began := time.Now().Truncate(time.Second)
	for _, later := range []time.Duration{0, time.Microsecond} {
		next := elsewhere(t, cfg)
		next.KeyFile = cfg.KeyFile
		next.Clock = func() time.Time { return began.Add(later) }
		restored, err := offline.Restore(t.Context(), offline.Options{Node: next.node()}, openBackup(t, b))
		if err != nil {
			t.Fatal(err)
		}
		if restored.Incarnation == first {
			t.Errorf("both are incarnation %d", first)
		}
		if restored.Incarnation > 1<<53 {
			t.Errorf("incarnation %d is not read whole by every reader of JSON", restored.Incarnation)
		}
		first = restored.Incarnation
	}
}

// TestRecover: a single node continues alone, in a new incarnation.
func TestRecover(t *testing.T) {
	cfg := testConfig(t)
	a, root := openNode(t, cfg)
	before, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest("action read"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := offline.Recover(t.Context(), offline.Options{Node: cfg.node()}); !errors.Is(err, raftstore.ErrLocked) {
		t.Errorf("while it runs: %v", err)
	}
	// The new root token works even if the whole audience was revoked.
	if _, err := a.Revoke(t.Context(), Call{Caller: root}, &revocation.Revocation{Kind: revocation.Audience, Audience: api.AdminAudience, Reason: "stolen"}); err != nil {
		t.Fatal(err)
	}
	closeNode(t, a)
	a, _ = openNode(t, cfg) // the attempt did not prevent the node from starting
	closeNode(t, a)
	restored, err := offline.Recover(t.Context(), offline.Options{Node: cfg.node()})
	if err != nil {
		t.Fatal(err)
	}
	n, _ := openNode(t, cfg)
	if _, err := n.Issue(t.Context(), Call{Caller: callerOf(t, n, restored.RootToken)}, issueRequest()); err != nil {
		t.Errorf("the new root token: %v", err)
	}
	if verdict(t, n, before.Token) == nil {
		t.Error("a token of before is accepted: the lost nodes may have revoked it")
	}
	if info, err := n.Token(t.Context(), before.ID); err != nil || info.Subject != "agent-42" {
		t.Errorf("the registry is lost: %+v, %v", info, err)
	}
	if _, err := os.Stat(filepath.Join(cfg.Dir, "audit", "1")); err != nil {
		t.Error("the audit log of before is gone")
	}
}

// TestRotateClusterKey rotates the cluster key under load. No change is lost, all keys that
// were sealed before or meanwhile stay readable, and the node opens again after a restart.
func TestRotateClusterKey(t *testing.T) {
	cfg := testConfig(t)
	a, root := openNode(t, cfg)
	ctx, cancel := context.WithCancel(t.Context())
	var work sync.WaitGroup
	for range 3 {
		work.Go(func() {
			for ctx.Err() == nil {
				r, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest("action read"))
				if err != nil || verdict(t, a, r.Token) != nil {
					t.Errorf("issuing meanwhile: %v", err)
					return
				}
			}
		})
	}
	var first []byte
	for n := uint32(1); n <= 5; n++ {
		if first == nil {
			first = a.machine.SealedKey("ca", 1).Sealed
		}
		got, err := a.RotateClusterKey(t.Context(), Call{Caller: root})
		if err != nil || got != n {
			t.Fatalf("rotation %d: %d, %v", n, got, err)
		}
		if n == 1 {
			if _, err := a.Rotate(t.Context(), Call{Caller: root}); err != nil {
				t.Fatal(err)
			}
		}
	}
	cancel()
	work.Wait()
	if bytes.Equal(first, a.machine.SealedKey("ca", 1).Sealed) {
		t.Error("nothing was sealed anew")
	}
	recovery, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if err := a.SetRecovery(t.Context(), Call{Caller: root}, recovery.Recipient().String()); err != nil {
		t.Fatal(err)
	}
	if list := a.Recipients(); list.Number != 5 || len(list.Recipients) != 2 || list.Recipients[1].Recipient != recovery.Recipient().String() {
		t.Errorf("%+v", list)
	}
	b := takeBackup(t, a)
	if _, _, err := openBackup(t, b).Inspect(recovery); err != nil {
		t.Errorf("a recipient that came later: %v", err)
	}
	r, err := a.Issue(t.Context(), Call{Caller: root}, issueRequest("action read"))
	if err != nil {
		t.Fatal(err)
	}
	closeNode(t, a)
	n, _ := openNode(t, cfg)
	if err := verdict(t, n, r.Token); err != nil {
		t.Error(err)
	}
	for _, e := range n.machine.Epochs() {
		if _, err := n.keys.Secret("master", e.Epoch); err != nil {
			t.Errorf("epoch %d: %v", e.Epoch, err)
		}
	}
}

// TestChangeNodeKey: the new key file opens the node, and the old one opens nothing. If the
// file is lost, the recovery identity makes a new one. A copy of the directory with neither
// does not start.
func TestChangeNodeKey(t *testing.T) {
	cfg := testConfig(t)
	recovery, err := seal.GenerateIdentity(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Recovery = recovery.Recipient().String()
	a, _ := openNode(t, cfg)
	closeNode(t, a)
	next := cfg
	next.KeyFile = cfg.KeyFile + ".2"
	if err := offline.ChangeKey(t.Context(), cfg.node(), nil, offline.KeyFile{Path: next.KeyFile}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Open(t.Context(), cfg); !errors.Is(err, ErrKeyFile) {
		t.Errorf("the old key: %v", err)
	}
	n, _ := openNode(t, next)
	closeNode(t, n)
	if err := offline.ChangeKey(t.Context(), next.node(), nil, offline.KeyFile{Path: next.KeyFile}); !errors.Is(err, ErrKeyFile) {
		t.Errorf("over a key file: %v", err)
	}
	if err := offline.ChangeKey(t.Context(), next.node(), nil, offline.KeyFile{Path: filepath.Join(cfg.Dir, "key")}); !errors.Is(err, ErrKeyFile) {
		t.Errorf("a key file within the data directory: %v", err)
	}
	for _, file := range []string{cfg.KeyFile, next.KeyFile} {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	if _, _, err := Open(t.Context(), next); !errors.Is(err, ErrKeyFile) {
		t.Errorf("a copy without a key: %v", err)
	}
	stranger, _ := seal.GenerateIdentity(rand.Reader)
	if err := offline.ChangeKey(t.Context(), next.node(), stranger, offline.KeyFile{Path: next.KeyFile}); !errors.Is(err, ErrKeyFile) {
		t.Errorf("a stranger's: %v", err)
	}
	text := func(s string) func() ([]byte, error) { return func() ([]byte, error) { return []byte(s), nil } }
	passphrase := text("correct horse")
	if err := offline.ChangeKey(t.Context(), next.node(), recovery, offline.KeyFile{Path: next.KeyFile, Passphrase: passphrase}); err != nil {
		t.Fatal(err)
	}
	if err := offline.Reprotect(offline.KeyFile{Path: next.KeyFile, Passphrase: text("wrong")}, offline.KeyFile{Passphrase: text("x")}); !errors.Is(err, seal.ErrPassphrase) {
		t.Errorf("a wrong passphrase: %v", err)
	}
	if err := offline.Reprotect(offline.KeyFile{Path: next.KeyFile, Passphrase: passphrase}, offline.KeyFile{Passphrase: text("battery staple")}); err != nil {
		t.Fatal(err)
	}
	next.Passphrase = passphrase
	if _, _, err := Open(t.Context(), next); !errors.Is(err, seal.ErrPassphrase) {
		t.Errorf("the old passphrase: %v", err)
	}
	next.Passphrase = text("battery staple")
	n, _ = openNode(t, next)
	closeNode(t, n)
}
