package grant

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats/pop"
)

// exchanger calls the authority for a run and for all its branches.
type exchanger struct {
	cfg    Config // without the grant and its key
	client *client.Client
	log    *slog.Logger
	key    pop.Signer // of the run; constant after begin

	discharging sync.Mutex
}

func newExchanger(cfg Config) (x *exchanger, err error) {
	conn := cfg.Authority
	cfg.Authority = client.Config{}
	x = &exchanger{cfg: cfg, log: cmp.Or(conn.Logger, slog.New(slog.DiscardHandler))}
	conn.Token, conn.TokenFile, conn.KeyFile = "", "", ""
	conn.TokenSource, conn.Prover = fromContext{}.token, fromContext{}
	x.client, err = client.New(conn)
	return x, err
}

// credential is a grant with its key.
type credential struct {
	grant *capability.Token
	key   pop.Signer
}

// fromContext takes the credential from a call's context. So the grant, the run and all branches
// share one client, with its connection and its choice of a node.
type fromContext struct{}

func (f fromContext) token(ctx context.Context) (string, error) {
	if c, ok := ctx.Value(f).(credential); ok {
		return c.grant.Text(), nil
	}
	return "", client.ErrNoToken
}

// HolderKey implements pop.Signer. The client does not use it.
func (fromContext) HolderKey() capability.HolderKey { return capability.HolderKey{} }

// Prove implements pop.Signer. The client calls it only for a call with a token.
func (f fromContext) Prove(ctx context.Context, c pop.Call) (string, error) {
	return ctx.Value(f).(credential).key.Prove(ctx, c)
}

// begin chooses the run's key, and returns the run grant.
func (x *exchanger) begin(ctx context.Context, grant *capability.Token, key pop.Signer, conditions []string) (run *capability.Token, id capability.TokenID, err error) {
	if grant, err = x.discharged(ctx, grant); err != nil {
		return nil, id, err
	}
	if x.key, err = runKey(grant, key); err != nil {
		return nil, id, err
	}
	got, err := x.exchange(ctx, grant, key, api.GrantExchangeRequest{
		Audience: api.AdminAudience, Holder: x.key.HolderKey().String(), TTLSeconds: seconds(x.cfg.Lifetime), Caveats: conditions, Agent: x.cfg.Agent,
	})
	if err != nil {
		return nil, id, err
	}
	run, err = capability.Parse(got.Token)
	return run, got.ID, err
}

// runKey returns a new key. A grant with discharges keeps its key, which is usually in a TPM.
// A TPM is slow, so a session key signs for it unless a condition asks about the kind of proof.
func runKey(grant *capability.Token, key pop.Signer) (pop.Signer, error) {
	in, err := grant.Inspect()
	if err != nil {
		return nil, err
	}
	if len(in.Discharges) == 0 {
		return pop.GenerateKey(pop.Ed25519)
	}
	all := in.Caveats
	for _, d := range in.Discharges {
		all = append(all, d.Caveats...)
	}
	slow, ok := key.(*pop.Key)
	if !ok || slices.ContainsFunc(all, func(c capability.InspectedCaveat) bool { return strings.Contains(c.Condition, "context pop ") }) {
		return key, nil
	}
	return pop.NewSession(slow, 0, nil), nil
}

// discharged adds the discharges that a grant lacks.
func (x *exchanger) discharged(ctx context.Context, grant *capability.Token) (*capability.Token, error) {
	if len(grant.Missing()) == 0 {
		return grant, nil
	}
	if x.cfg.Discharge == nil {
		return nil, fmt.Errorf("%w: it has a third-party caveat, and Config.Discharge is not set", ErrConfig)
	}
	x.discharging.Lock()
	defer x.discharging.Unlock()
	grant, _, err := x.cfg.Discharge(ctx, grant)
	return grant, err
}

func (x *exchanger) exchange(ctx context.Context, grant *capability.Token, key pop.Signer, r api.GrantExchangeRequest) (*api.GrantExchangeResponse, error) {
	grant, err := x.discharged(ctx, grant)
	if err != nil {
		return nil, err
	}
	r.Program = x.cfg.Program
	call := client.Call{Method: http.MethodPost, Path: "/v1/exchange", Body: r}
	return client.Do[api.GrantExchangeResponse](context.WithValue(ctx, fromContext{}, credential{grant, key}), x.client, call)
}

// revoke revokes a grant, a branch or a token. Its text is the authorization.
func (x *exchanger) revoke(ctx context.Context, text string) error {
	_, err := x.client.RevokeSelf(ctx, api.SelfRevokeRequest{Token: text, Reason: "the run has ended"})
	return err
}

// seconds rounds away from 0, which would mean the longest lifetime.
func seconds(d time.Duration) int64 {
	return int64(d/time.Second) + int64(cmp.Compare(d%time.Second, 0))
}
