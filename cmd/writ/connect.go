package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/local"
)

// connection says how to reach the authority. Flags override the environment.
type connection struct {
	addrs       []string
	fingerprint string
	credential  string
	key         string
	inTPM       bool
	tpm         *tpmFlags // set for commands with TPM flags; nil: the environment names the TPM
	timeout     time.Duration
	local       *localReady // the background process, if it is the authority
	keepLocal   bool        // a running background process is used even if it is out of date
	noLogin     bool        // writ login does not count
}

func (c *connection) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringSliceVar(&c.addrs, "addr", nil, "the authority's `HOST:PORT`, several apart by commas (WRIT_ADDR)")
	f.StringVar(&c.fingerprint, "ca-fingerprint", "", "`SHA-256` of the authority's CA certificate (WRIT_CA_FINGERPRINT)")
	f.StringVar(&c.credential, "credential-file", "", "`file` with the credential to act with (WRIT_TOKEN_FILE)")
	f.StringVar(&c.key, "key-file", "", "`file` with the key that the credential names, where it names one (WRIT_KEY_FILE)")
	f.BoolVar(&c.inTPM, "tpm-key", false, "the credential names the key that this machine's TPM holds (WRIT_TPM, WRIT_TPM_DIR)")
	cmd.MarkFlagsMutuallyExclusive("key-file", "tpm-key")
	f.DurationVar(&c.timeout, "timeout", 0, "`limit` on one attempt at one node, such as 3s")
}

// config returns the client configuration, in which flags override the environment.
func (c *connection) config(a *app) (client.Config, error) {
	c.followLogin(a)
	if home, err := a.home(); err == nil && c.local == nil && !c.configured(a) && a.getenv(local.EnvURL) == "" {
		c.local = localHome(home).running()
	}
	cfg, err := client.ConfigFromEnv(func(key string) string {
		switch {
		case key == client.EnvAddr && len(c.addrs) > 0:
			return strings.Join(c.addrs, ",")
		case key == client.EnvFingerprint && c.fingerprint != "":
			return c.fingerprint
		case key == client.EnvTokenFile && c.credential != "":
			return c.credential
		case key == client.EnvKeyFile && c.key != "":
			return c.key
		case c.local == nil:
		case key == client.EnvAddr:
			return c.local.Addr
		case key == client.EnvFingerprint:
			return c.local.CAFingerprint
		case key == client.EnvTokenFile && a.getenv(key) == "" && a.getenv(client.EnvToken) == "":
			return c.local.TokenFile
		}
		return a.getenv(key)
	})
	if err != nil {
		return cfg, err
	}
	c.actAsLogin(a, &cfg)
	if c.inTPM {
		if c.tpm == nil {
			c.tpm = new(tpmFlags)
		}
		cfg.KeyFile = ""
		if cfg.Prover, err = c.tpm.key(a); err != nil {
			return cfg, err
		}
	}
	if _, ok := readKeyNote(cfg.KeyFile); ok {
		if c.tpm == nil {
			c.tpm = new(tpmFlags)
		}
		if cfg.Prover, err = a.readKey(cfg.KeyFile, c.tpm); err != nil {
			return cfg, err
		}
		cfg.KeyFile = ""
	}
	cfg.Timeout = c.timeout
	// A person is waiting, so report an outage within seconds.
	cfg.Attempts = max(3, 4*len(cfg.Addrs))
	cfg.Now, cfg.Rand = a.now, a.rand
	return cfg, nil
}

// ask calls the authority and prints its answer.
func ask[T any](a *app, cmd *cobra.Command, conn *connection,
	call func(ctx context.Context, c *operator.Client) (T, error), text func(p *printer, answer T)) error {
	c, err := conn.open(a)
	if err != nil {
		return err
	}
	defer c.Close()
	answer, err := call(cmd.Context(), c)
	if err != nil {
		return err
	}
	return a.emit(cmd, answer, func(p *printer) { text(p, answer) })
}

// open returns a client. The caller must close it.
func (c *connection) open(a *app) (*operator.Client, error) {
	cfg, err := c.config(a)
	if err != nil {
		return nil, err
	}
	k, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	return operator.New(k), nil
}

// nextCredential is the way back in for everyone whose credential has ended.
const nextCredential = "writ login, or ask its issuer for another; for a service: writ service add, join; for the root token: writ keys root, on a node"

var problemHints = map[api.Code]string{
	api.CodeUnauthorized:         "the authority takes capabilities of the audience writ: set WRIT_TOKEN_FILE",
	api.CodeOverloaded:           "nothing was done; try again in a moment",
	api.CodeNotLeader:            "nothing was done; try again in a moment",
	api.CodeIndeterminate:        "it may have been done; look before you do it again",
	api.CodeDiskFull:             "nothing was done; the authority's disk is full",
	capability.CodeUnknownKey:    "is the credential of this authority? WRIT_TOKEN_FILE may be of another one",
	capability.CodeActionDenied:  "the credential does not allow this; writ inspect shows its conditions",
	capability.CodeRevoked:       "the credential was revoked; " + nextCredential,
	capability.CodeExpired:       "the credential has expired; " + nextCredential,
	capability.CodeUnknownCaveat: "writ help caveats lists the conditions",
}

func explainClient(err error) *failure {
	if e, ok := errors.AsType[*api.Error](err); ok {
		f := &failure{Code: string(e.Code), Message: string(e.Code), Hint: e.Hint, Ref: e.Reference}
		if e.Detail != "" {
			f.Message += ": " + lower(e.Detail)
		}
		if e.Err != nil {
			f.Message += ": " + e.Err.Error()
		}
		if f.Hint == "" {
			f.Hint = problemHints[e.Code]
		}
		return f
	}
	msg := lower(err.Error())
	switch {
	case errors.Is(err, client.ErrNoToken):
		return &failure{Code: "no_credential", Message: msg, Hint: "sign in with writ login --role ROLE, set WRIT_TOKEN_FILE, or use --credential-file"}
	case errors.Is(err, api.CodeIndeterminate):
		return &failure{Code: string(api.CodeIndeterminate), Message: msg, Hint: problemHints[api.CodeIndeterminate] + "; writ doctor checks the connection"}
	case errors.Is(err, client.ErrFingerprint):
		return &failure{Code: "fingerprint", Message: msg, Hint: "compare WRIT_CA_FINGERPRINT with the fingerprint that a node prints at its start, or run writ keys ca show on a working client; writ keys ca rotate and writ keys root --end-others change it"}
	case errors.Is(err, client.ErrUnreachable):
		return &failure{Code: "unreachable", Message: msg, Hint: "is it running? check WRIT_ADDR; writ doctor looks closer, writ dev starts a throw-away one"}
	case errors.Is(err, client.ErrConfig):
		return &failure{Code: "config", Message: msg, Hint: "set WRIT_ADDR and WRIT_CA_FINGERPRINT, or use --addr and --ca-fingerprint; writ help environment"}
	}
	return nil
}

// secondsOf converts a lifetime to whole seconds, as the API expects it.
func secondsOf(d time.Duration) (int64, error) {
	if d < 0 || d%time.Second != 0 {
		return 0, &failure{Code: "usage", Message: fmt.Sprintf("lifetime %s is not whole seconds", d), Hint: "such as 90s, 5m or 720h"}
	}
	return int64(d / time.Second), nil
}

// refusedLifetime makes a refusal of a lifetime name the flag, not the member of the request.
func refusedLifetime(flag string, err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok {
		e.Detail = strings.Replace(e.Detail, "ttl_seconds:", flag+":", 1)
	}
	return err
}
