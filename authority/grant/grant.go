// Package grant keeps an agent supplied with tokens.
//
// A grant lives up to 30 days, is bound to a key, and opens nothing by itself. [Open] or
// [FromEnv] exchanges it for a [Run], which has its own key in memory. The run gets tokens of
// minutes, and renews each after half of its life:
//
//	run, err := grant.FromEnv(ctx)
//	defer run.Close(ctx)
//	resp, err := run.Client("corp").Get("https://files.corp.example/files/q3")
//
// The tokens are bound to the run's key, so the service must read proofs (guard.Possession).
// [Run.Narrow] gives a subagent less. It does not isolate code in the same process.
package grant

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/internal/terms"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/caveats/pop"
)

// EnvFile is the environment variable that names the file with the grant.
const EnvFile = "WRIT_GRANT_FILE"

var (
	// ErrConfig is wrapped by errors about a missing or unusable grant or key.
	ErrConfig = errors.New("no usable grant")
	// ErrClosed means that the run, or the run that it was narrowed from, is closed.
	ErrClosed = errors.New("the run is closed")
)

// New issues a grant. The client's credential must allow issue for each audience.
func New(ctx context.Context, c *client.Client, r api.GrantRequest) (*api.TokenResponse, error) {
	return client.Do[api.TokenResponse](ctx, c, client.Call{Method: http.MethodPost, Path: "/v1/grants", Body: r})
}

// For turns conditions on calls into conditions of a grant: "for AUDIENCE CONDITION", once for
// each audience. So each audience gets its own budget. A for or time-before stays unchanged.
func For(audiences []string, conditions ...string) (out []string) {
	for _, c := range conditions {
		if strings.HasPrefix(c, "for ") || strings.HasPrefix(c, "time-before ") || len(audiences) == 0 {
			out = append(out, c)
			continue
		}
		for _, a := range audiences {
			out = append(out, "for "+a+" "+c)
		}
	}
	return out
}

// Config configures a Run. Only Authority is required.
type Config struct {
	// Authority names the nodes. Its Token or TokenFile is the grant, and its Prover or KeyFile
	// is the grant's key. Its Logger receives failed renewals.
	Authority client.Config
	// Audiences limits the run to some audiences of the grant. nil: all.
	Audiences []string
	// Caveats are more conditions of the run's grant: see [For].
	Caveats []string
	// Lifetime limits the run, rounded up to seconds. 0: until the grant ends.
	Lifetime time.Duration
	// TokenLifetime limits each token, rounded up to seconds. 0 and at most: 15 minutes.
	TokenLifetime time.Duration
	// TokenHolder binds the tokens to another program's key, "jkt:…" or "x5t:…". That program
	// then makes the proofs. Empty: the run's key.
	TokenHolder string
	// Agent names a registered agent, whose ceiling then limits the run. Only the grant of a
	// person or a workload takes one.
	Agent string
	// Program describes the agent. It is sent with each exchange, for the record.
	Program *api.Agent
	// Discharge adds discharges to a grant with third-party caveats, before each exchange and
	// never concurrently. Use wallet.Wallet.Renew: a token ends with its discharges.
	Discharge func(context.Context, *capability.Token) (*capability.Token, time.Time, error)
	// Waiting is called when a call begins to wait for people's approval. It may be nil. Calls to
	// it may be concurrent.
	Waiting func(api.ApprovalStatus)
	// Reason tells approvers why the agent works. It has at most 500 bytes.
	Reason string
}

// FromEnv opens a run with the environment variables WRIT_ADDR, WRIT_CA_FINGERPRINT,
// WRIT_GRANT_FILE and WRIT_KEY_FILE. Errors: those of Open.
func FromEnv(ctx context.Context) (*Run, error) {
	cfg, err := client.ConfigFromEnv(os.Getenv)
	if err != nil {
		return nil, err
	}
	cfg.Token, cfg.TokenFile = "", os.Getenv(EnvFile)
	return Open(ctx, Config{Authority: cfg})
}

// Open exchanges a grant for a run. ctx limits only this exchange. Errors: ErrConfig,
// caveats.ErrCondition, and those of client.New and client.Do.
func Open(ctx context.Context, cfg Config) (*Run, error) {
	grant, audiences, err := readGrant(&cfg.Authority)
	if err != nil {
		return nil, err
	}
	key, err := readKey(&cfg.Authority)
	if err != nil {
		return nil, err
	}
	audiences, conditions, err := narrowing(audiences, cfg.Audiences, cfg.Caveats)
	if err != nil {
		return nil, err
	}
	if cfg.TokenLifetime < 0 || cfg.TokenLifetime > 15*time.Minute {
		return nil, &api.Error{Code: api.CodeInvalid, Detail: "a token lives for at most 15 minutes"}
	}
	x, err := newExchanger(cfg)
	if err != nil {
		return nil, err
	}
	run, id, err := x.begin(ctx, grant, key, conditions)
	if err != nil {
		x.client.Close()
		return nil, err
	}
	return newRun(context.Background(), x, id, run, audiences), nil
}

// readGrant returns the configured grant without discharges, and its audiences.
func readGrant(cfg *client.Config) (*capability.Token, []string, error) {
	text := cfg.Token
	if cfg.TokenFile != "" {
		f, err := os.Open(cfg.TokenFile)
		if err != nil {
			return nil, nil, fmt.Errorf("%w: %w", ErrConfig, err)
		}
		defer f.Close()
		b, err := io.ReadAll(io.LimitReader(f, int64(capability.MaxTextSize)+256))
		if err != nil {
			return nil, nil, fmt.Errorf("%w: %w", ErrConfig, err)
		}
		text = strings.TrimSpace(string(b))
	} else if text == "" {
		return nil, nil, fmt.Errorf("%w: %s is not set", ErrConfig, EnvFile)
	}
	set, err := capability.Parse(text)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	grant, _ := set.Root()
	in, err := grant.Inspect()
	if err != nil || !terms.IsGrant(in) {
		return nil, nil, fmt.Errorf("%w: the credential is of another kind", ErrConfig)
	}
	return grant, terms.Audiences(in), nil
}

func readKey(cfg *client.Config) (pop.Signer, error) {
	switch {
	case cfg.Prover != nil:
		return cfg.Prover, nil
	case cfg.KeyFile == "":
		return nil, fmt.Errorf("%w: it needs its key, and %s is not set", ErrConfig, client.EnvKeyFile)
	}
	key, err := pop.ReadKeyFile(cfg.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("%w: key: %w", ErrConfig, err)
	}
	return key, nil
}

// narrowing checks the limits of a run or a branch. It returns the audiences that are left, and
// the conditions to add to the grant.
func narrowing(granted, wanted, limits []string) (audiences, conditions []string, err error) {
	for _, a := range wanted {
		if !slices.Contains(granted, a) {
			return nil, nil, terms.NotGranted(capability.CodeResourceDenied, a, granted)
		}
	}
	for _, c := range limits {
		if err := caveats.Validate(c); err != nil {
			return nil, nil, err
		}
	}
	if err := terms.Check(granted, limits); err != nil || wanted == nil {
		return granted, limits, err
	}
	resource, err := terms.Resource(wanted)
	return slices.Clone(wanted), append([]string{resource}, limits...), err
}
