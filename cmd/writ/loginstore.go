package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zalando/go-keyring"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/atomicfile"
	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/wallet"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/internal/local"
)

// login is the result of one writ login: a directory with login.json, a token and its key. A
// replaced login loses its key. Its token stays, so that writ logout can end its runs.
type login struct {
	URL string `json:"url"`
	broker.Connection

	dir     string
	token   *capability.Token
	content *capability.Inspection
}

func (l *login) keyFile() string   { return filepath.Join(l.dir, "key") }
func (l *login) tokenFile() string { return filepath.Join(l.dir, "token") }
func (l *login) noteFile() string  { return filepath.Join(l.dir, "login.json") }

func (l *login) ended(now time.Time) bool { return !l.content.Identifier.NotAfter.After(now) }

// operator reports whether the token is an operator's credential, and not a grant.
func (l *login) operator() bool {
	return len(l.content.Caveats) < 2 || l.content.Caveats[0].Condition != "action exchange"
}

func (l *login) replaced() bool {
	_, err := os.Stat(l.keyFile())
	return err != nil
}

func (l *login) pinnedBy(fingerprint string) bool {
	return strings.EqualFold(strings.NewReplacer("sha256:", "", ":", "").Replace(fingerprint), l.CAFingerprint)
}

func (l *login) parse(text string) (err error) {
	if l.token, err = capability.Parse(strings.TrimSpace(text)); err == nil {
		l.content, err = l.token.Inspect()
	}
	return err
}

func (l *login) save() error {
	note, err := json.Marshal(l)
	return cmp.Or(err, atomicfile.Replace(l.noteFile(), note), atomicfile.Replace(l.tokenFile(), []byte(l.token.Text()+"\n")))
}

func (a *app) loginsDir() (string, error) {
	home, err := a.home()
	return filepath.Join(home, "logins"), err
}

// logins returns the complete logins, newest first. A command inside a run has none.
func (a *app) logins() (all []*login) {
	dir, err := a.loginsDir()
	if err != nil || a.getenv(local.EnvURL) != "" {
		return nil
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		l := &login{dir: filepath.Join(dir, e.Name())}
		note, _ := os.ReadFile(l.noteFile())
		token, _ := os.ReadFile(l.tokenFile())
		if json.Unmarshal(note, l) == nil && l.parse(string(token)) == nil {
			all = append(all, l)
		}
	}
	slices.SortFunc(all, func(x, y *login) int { return slices.Compare(y.content.Identifier.ID[:], x.content.Identifier.ID[:]) })
	return all
}

// retireBefore replaces the earlier logins of the same kind at the same authority.
func (a *app) retireBefore(newest *login) (err error) {
	for _, l := range a.logins() {
		switch {
		case l.dir == newest.dir || l.URL != newest.URL || l.operator() != newest.operator():
		case l.ended(a.now()):
			err = cmp.Or(err, a.forget(l))
		default:
			err = cmp.Or(err, a.deleteKey(l.keyFile()))
		}
	}
	return err
}

func (a *app) forget(l *login) error { return cmp.Or(a.deleteKey(l.keyFile()), os.RemoveAll(l.dir)) }

// deleteKey deletes a key file, and the keyring's entry that it names. A TPM keeps its one key.
func (a *app) deleteKey(path string) (err error) {
	if note, _ := readKeyNote(path); note.Store == storeKeyring {
		err = a.useKeyring(func() error { return keyring.Delete(keyringService, note.Holder) })
	}
	return cmp.Or(err, os.RemoveAll(path))
}

// anonymous returns a client of the login's authority, without a credential.
func (l *login) anonymous() (*client.Client, error) {
	return client.New(client.Config{Addrs: l.Addrs, CAFingerprint: l.CAFingerprint})
}

func (l *login) revoke(ctx context.Context) error {
	c, err := l.anonymous()
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.RevokeSelf(ctx, api.SelfRevokeRequest{Token: l.token.Text(), Reason: "writ logout"})
	for _, gone := range []error{capability.CodeExpired, capability.CodeRevoked, capability.CodeUnknownKey} {
		if errors.Is(err, gone) {
			return nil
		}
	}
	return err
}

func (a *app) needsAttestation(l *login) bool {
	return slices.ContainsFunc(a.inspection(l.content).Caveats, func(c inspectedCaveat) bool { return c.Location == wallet.OwnLocation && !c.Discharged })
}

// attested returns the text of the login's token with the discharges that it needs.
func (a *app) attested(ctx context.Context, l *login, tpm *tpmFlags) (string, error) {
	if !a.needsAttestation(l) {
		return l.token.Text(), nil
	}
	h, err := tpm.open(a)
	if err != nil {
		return "", err
	}
	c, err := l.anonymous()
	if err != nil {
		return "", err
	}
	defer c.Close()
	w, err := wallet.Open(wallet.Config{Attester: h, Dischargers: map[string]wallet.Discharger{wallet.OwnLocation: c}, Posture: postureOf(nil), Now: a.now})
	if err != nil {
		return "", err
	}
	t, _, err := w.Renew(ctx, l.token)
	if err != nil {
		return "", err
	}
	return t.Text(), nil
}

// logins returns the usable logins at the configured authority, or else at that of the newest
// login. An ended login counts: its commands must fail, and not turn to the background process.
func (c *connection) logins(a *app) []*login {
	all := slices.DeleteFunc(a.logins(), (*login).replaced)
	if len(all) == 0 || c.noLogin {
		return nil
	}
	pin := all[0].CAFingerprint
	if c.configured(a) {
		pin = cmp.Or(c.fingerprint, a.getenv(client.EnvFingerprint))
	}
	return slices.DeleteFunc(all, func(l *login) bool { return !l.pinnedBy(pin) })
}

// followLogin points c at the authority of the newest login, unless another one is configured.
func (c *connection) followLogin(a *app) {
	if c.local != nil || c.configured(a) {
		return
	}
	if all := c.logins(a); len(all) > 0 {
		c.addrs, c.fingerprint = all[0].Addrs, all[0].CAFingerprint
	}
}

// login returns the login of one kind, or nil.
func (c *connection) login(a *app, operator bool) *login {
	for _, l := range c.logins(a) {
		if l.operator() == operator && c.local == nil {
			return l
		}
	}
	return nil
}

var errLoginEnded = &failure{Code: string(capability.CodeExpired), Message: "the login has ended", Hint: "writ login signs in again; writ logout forgets it"}

// actAsLogin gives a configuration without a credential the operator's login.
func (c *connection) actAsLogin(a *app, cfg *client.Config) {
	if cfg.Token+cfg.TokenFile != "" {
		return
	}
	switch l := c.login(a, true); {
	case l == nil:
	case l.ended(a.now()): // calls that need no credential still work
		cfg.TokenSource = func(context.Context) (string, error) {
			return "", errLoginEnded
		}
	case a.needsAttestation(l):
		c.tpm, cfg.KeyFile = cmp.Or(c.tpm, new(tpmFlags)), l.keyFile()
		cfg.TokenSource = func(ctx context.Context) (string, error) { return a.attested(ctx, l, c.tpm) }
	default:
		cfg.TokenFile, cfg.KeyFile = l.tokenFile(), l.keyFile()
	}
}

// orLogin takes the grant of the login, unless a grant is named.
func (o *grantOptions) orLogin(a *app) error {
	if l := o.conn.login(a, false); l != nil && o.path(a)+o.identity == "" {
		if l.ended(a.now()) {
			return errLoginEnded
		}
		o.file, o.conn.key = l.tokenFile(), l.keyFile()
	}
	o.conn.noLogin = true // a run never acts as an operator
	return nil
}
