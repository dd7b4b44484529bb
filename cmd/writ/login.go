package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/broker"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/grant"
	"github.com/writ-dev/writ/authority/trust"
	"github.com/writ-dev/writ/caveats"
	"github.com/writ-dev/writ/internal/local"
)

type loginOptions struct {
	role, agent    string
	with, caveats  []string
	ttl            time.Duration
	device, status bool
}

func newLogin(a *app) *cobra.Command {
	var o loginOptions
	cmd := &cobra.Command{
		Use:   "login [URL]",
		Short: "sign in with your organisation's identity provider",
		Long: `Sign in through a browser, and get a grant that works only with a key on this
machine. The page shows the rights that your agents get, and you can take some away.
writ run then uses the grant. With an operator's --role, the result is a credential for
all other commands.

  writ login https://writ.corp.example --with github -c 'action read' --ttl 8h
  writ login --role admin
  writ login --device

URL is the authority's public address; the default is WRIT_LOGIN_URL, or that of the
last login. BROWSER names the browser. WRIT_GRANT_FILE and WRIT_TOKEN_FILE win over
a login. writ logout ends it.`,
		Example: "  writ login --status",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) > 1:
				return usage(cmd, "writ login takes one URL")
			case o.status:
				return a.showLogins(cmd, slices.DeleteFunc(a.logins(), (*login).replaced))
			}
			return a.signIn(cmd, &o, strings.Join(args, ""))
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.role, "role", "", "the `role` to act in (default: your first role for agents)")
	f.StringVar(&o.agent, "agent", "", "let only this registered `agent` use the grant")
	f.StringSliceVar(&o.with, "with", nil, "an `audience` of the grant; repeat it for more (default: all of the role)")
	f.StringArrayVarP(&o.caveats, "caveat", "c", nil, "a `condition` on each call to the audiences of --with; repeat it for more")
	f.DurationVar(&o.ttl, "ttl", 0, "end the login after this `time` (default 24h; role and policy can shorten it)")
	f.BoolVar(&o.device, "device", false, "show a code to type into a browser on another machine")
	f.BoolVar(&o.status, "status", false, "show the present logins, without asking the authority")
	return cmd
}

// parameters returns the authorization request, without the key.
func (o *loginOptions) parameters(cmd *cobra.Command) (url.Values, error) {
	seconds, err := secondsOf(o.ttl)
	if err != nil {
		return nil, err
	}
	for _, c := range o.caveats {
		if err := caveats.Validate(c); err != nil {
			return nil, err
		}
	}
	q := url.Values{"client_id": {trust.CLI}, "audience": o.with}
	if len(o.caveats) > 0 {
		if len(o.with) == 0 {
			return nil, usage(cmd, "--caveat needs --with")
		}
		details, _ := json.Marshal([]any{map[string]any{"type": "writ", "conditions": grant.For(o.with, o.caveats...)}})
		q.Set("authorization_details", string(details))
	}
	if seconds != 0 {
		q.Set("ttl", strconv.FormatInt(seconds, 10))
	}
	hostname, _ := os.Hostname()
	for name, value := range map[string]string{"role": o.role, "agent": o.agent, "host": hostname} {
		if value != "" {
			q.Set(name, value)
		}
	}
	return q, nil
}

// loginURL returns the checked public URL.
func (a *app) loginURL(cmd *cobra.Command, argument string) (string, error) {
	address := cmp.Or(argument, a.getenv(envLoginURL))
	if earlier := a.logins(); address == "" && len(earlier) > 0 {
		address = earlier[0].URL
	}
	if address == "" {
		return "", usage(cmd, "writ login needs the authority's public URL, or %s", envLoginURL)
	}
	if address = strings.TrimSuffix(address, "/"); !strings.Contains(address, "://") {
		address = "https://" + address
	}
	if err := broker.CheckURL(address); err != nil {
		return "", usage(cmd, "%v", err)
	}
	return address, nil
}

func (a *app) signIn(cmd *cobra.Command, o *loginOptions, argument string) error {
	if a.getenv(local.EnvURL) != "" {
		return &failure{Code: "in_run", Message: "nobody signs in inside writ run", Hint: "use a shell outside of the run"}
	}
	q, queryErr := o.parameters(cmd)
	address, urlErr := a.loginURL(cmd, argument)
	home, homeErr := a.loginsDir()
	if err := cmp.Or(queryErr, urlErr, homeErr); err != nil {
		return err
	}
	ctx, l, flow := cmd.Context(), &login{URL: address}, &loginFlow{a: a, url: address}
	err := flow.call(ctx, broker.ConnectionPath, nil, &l.Connection)
	if err != nil {
		return err
	}
	if addrs := a.getenv(client.EnvAddr); addrs != "" && l.pinnedBy(a.getenv(client.EnvFingerprint)) {
		l.Addrs = strings.Fields(strings.ReplaceAll(addrs, ",", " ")) // the user knows a better way to the nodes
	}
	if err := os.MkdirAll(home, 0o700); err != nil {
		return err
	}
	if l.dir, err = os.MkdirTemp(home, ""); err != nil {
		return err
	}
	if err := a.obtain(cmd, l, flow, q, o.device); err != nil {
		return errors.Join(err, a.forget(l))
	}
	if err := a.retireBefore(l); err != nil {
		return err
	}
	stronger := []string{grant.EnvFile}
	if l.operator() {
		stronger = []string{client.EnvTokenFile, client.EnvToken}
	}
	for _, name := range stronger {
		if a.getenv(name) != "" {
			a.say(cmd, "%s is set, and wins over this login: unset it", name)
		}
	}
	if a.getenv(client.EnvAddr) != "" && !l.pinnedBy(a.getenv(client.EnvFingerprint)) {
		a.say(cmd, "%s and %s do not name this authority, so commands ignore this login: unset both", client.EnvAddr, client.EnvFingerprint)
	}
	return a.showLogins(cmd, []*login{l})
}

// obtain makes the login's key, gets its token, and stores it.
func (a *app) obtain(cmd *cobra.Command, l *login, flow *loginFlow, q url.Values, device bool) (err error) {
	tpm := new(tpmFlags)
	if flow.key, err = a.newStoredKey(l.keyFile(), tpm); err != nil {
		return err
	}
	q.Set("dpop_jkt", strings.TrimPrefix(flow.key.HolderKey().String(), "jkt:"))
	get := flow.inBrowser
	if device {
		get = flow.onOtherDevice
	}
	text, err := get(cmd.Context(), q)
	if err != nil {
		return err
	}
	if err := l.parse(text); err != nil {
		return err
	}
	if a.needsAttestation(l) {
		if note, _ := readKeyNote(l.keyFile()); note.Store != storeTPM {
			_ = l.revoke(cmd.Context()) // it is useless anyway
			return &failure{
				Code: "attestation", Message: "the policy demands an attested machine, and the login's key is not in a TPM",
				Hint: "sign in on a machine with a TPM, with " + envKeyStore + "=tpm",
			}
		}
		// Each use attests again. A run names its program then, which the device policy may demand.
		if _, err := a.attested(cmd.Context(), l, tpm); err != nil {
			a.say(cmd, "the login works only on an attested machine, and attesting this one failed: %s", err)
		}
	}
	return l.save()
}

// shownLogin is one login in the --output json answer.
type shownLogin struct {
	URL      string `json:"url"`
	Operator bool   `json:"operator"`
	*inspection
}

func (a *app) showLogins(cmd *cobra.Command, logins []*login) error {
	all := []shownLogin{}
	for _, l := range logins {
		all = append(all, shownLogin{l.URL, l.operator(), a.inspection(l.content)})
	}
	return a.emit(cmd, map[string]any{"logins": all}, func(p *printer) {
		if len(all) == 0 {
			p.line("not signed in")
		}
		for _, l := range all {
			kind, limits := "as an operator", l.Caveats
			if !l.Operator {
				audiences := strings.NewReplacer("resource ", "", "audiences/", "", "/tokens", "").Replace(limits[1].Condition)
				kind, limits = "for agents that call "+audiences, limits[2:]
			}
			p.line("%s is signed in at %s, %s", l.Subject, l.URL, kind)
			p.field("id", l.ID.String())
			p.field("ends", a.when(l.NotAfter))
			for _, c := range limits {
				if !strings.HasPrefix(c.Condition, "holder ") {
					p.field("limit", cmp.Or(strings.TrimPrefix(c.Description, "in a grant: tokens "), "only with an attestation or an approval"))
				}
			}
		}
	})
}

func newLogout(a *app) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "logout",
		Short: "end your logins on this machine, and every run that uses them",
		Long: `Revoke each login of this machine, with all runs and grants that came from it, and
delete its key. The browser's session has its own button, on the authority's first page.`,
		Example: "  writ logout",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			all := a.logins()
			for _, l := range all {
				err = cmp.Or(err, a.logOut(cmd.Context(), l, force))
			}
			if err != nil {
				return err
			}
			if len(all) > 0 {
				a.say(cmd, "signed out")
			}
			return a.showLogins(cmd, nil)
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "forget a login even if its authority cannot be told")
	return cmd
}

// logOut always deletes the key. It keeps a token that is not revoked yet, for another attempt.
func (a *app) logOut(ctx context.Context, l *login, force bool) error {
	keyErr := a.deleteKey(l.keyFile())
	// The authority is always asked, since this machine's clock may be ahead.
	if err := l.revoke(ctx); err != nil && !force && !l.ended(a.now()) {
		f := *explain(err)
		f.Message = "the login at " + l.URL + " is not revoked, and its runs go on: " + f.Message
		f.Hint = "repeat writ logout later; --force forgets the login"
		return &f
	}
	return cmp.Or(keyErr, os.RemoveAll(l.dir))
}
