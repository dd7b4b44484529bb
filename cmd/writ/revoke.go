package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/capability"
	"github.com/writ-dev/writ/capability/revocation"
)

type revokeOptions struct {
	conn     connection
	token    tokenFlags
	reason   string
	whole    bool
	id       string
	branch   string
	subject  string
	holder   string
	device   string
	audience string
	epoch    uint32
}

func newRevoke(a *app) *cobra.Command {
	var o revokeOptions
	cmd := &cobra.Command{
		Use:   "revoke",
		Short: "revoke a token's branch, a token, or everything of a subject, key or audience",
		Long: `Revoke the token on standard input: exactly this branch, and the tokens derived from it.
For a token as it was issued, that is the whole tree. Holding the token is enough.
--whole also reaches the siblings, and needs a credential that allows it. The audit log
names the subject of a valid credential, or else of the token.

With --id, --subject, --holder, --device, --for-audience or --epoch, no token is read,
and all matching tokens are revoked. Subject and audience match the tokens issued until
now. A name that no token has is refused. Revoking the credentials of operators,
services and root also needs the action revoke-credentials.

When the command ends, no service accepts later than its bound from then.`,
		Example: `  writ mint --audience corp --subject agent-42 --owner owner@corp.example --purpose Q3 > t
  writ attenuate -c 'branch helper' < t > t2
  writ revoke --reason leaked < t2
  writ revoke --reason 'left the company' --subject agent-42`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.revoke(cmd, &o) },
	}
	o.conn.add(cmd)
	o.token.add(cmd)
	f := cmd.Flags()
	f.StringVar(&o.reason, "reason", "", "`why`, for the audit log; required")
	f.BoolVar(&o.whole, "whole", false, "revoke the whole token, whichever branch is given")
	f.StringVar(&o.id, "id", "", "revoke the token with this `id`")
	f.StringVar(&o.branch, "branch", "", "with --id: only this `branch` of it")
	f.StringVar(&o.subject, "subject", "", "revoke all tokens of this `subject`")
	f.StringVar(&o.holder, "holder", "", "revoke this holder `key` (jkt:… or x5t:…)")
	f.StringVar(&o.device, "device", "", "revoke this `device`")
	f.StringVar(&o.audience, "for-audience", "", "revoke all tokens for this `audience`")
	f.Uint32Var(&o.epoch, "epoch", 0, "revoke the master key of this `epoch`, and all minted with it")
	return cmd
}

// named returns the request for the objects that the flags name, or nil for the token on
// standard input.
func (o *revokeOptions) named(cmd *cobra.Command) (*revocation.Revocation, error) {
	var out *revocation.Revocation
	var flags []string
	set := func(flag string, r revocation.Revocation) {
		if cmd.Flags().Changed(flag) {
			flags = append(flags, "--"+flag)
			r.Reason = o.reason
			out = &r
		}
	}
	id, _ := capability.ParseTokenID(o.id) // wellFormed reported any errors
	set("id", revocation.Revocation{Kind: revocation.Token, Token: id})
	set("subject", revocation.Revocation{Kind: revocation.Subject, Subject: o.subject})
	set("holder", revocation.Revocation{Kind: revocation.Holder, Holder: o.holder})
	set("device", revocation.Revocation{Kind: revocation.Device, Device: o.device})
	set("for-audience", revocation.Revocation{Kind: revocation.Audience, Audience: o.audience})
	set("epoch", revocation.Revocation{Kind: revocation.Epoch, Epoch: o.epoch})
	if len(flags) > 1 {
		return nil, usage(cmd, "%s: one at a time", strings.Join(flags, " and "))
	}
	if o.branch != "" {
		if out == nil || out.Kind != revocation.Token {
			return nil, usage(cmd, "--branch needs --id")
		}
		out.Kind = revocation.Branch
		out.Branch, _ = capability.ParseBranchID(o.branch)
	}
	if out != nil && (o.whole || o.token.file != "") {
		return nil, usage(cmd, "%s names the target: no token is read", flags[0])
	}
	return out, o.wellFormed(cmd)
}

// wellFormed refuses impossible names before the authority is called.
func (o *revokeOptions) wellFormed(cmd *cobra.Command) error {
	for _, f := range []struct {
		name, value, want string
		parse             func(string) error
	}{
		{"id", o.id, "token id: a UUID in lower case", func(s string) error { _, err := capability.ParseTokenID(s); return err }},
		{"branch", o.branch, "branch id: 32 hexadecimal digits", func(s string) error { _, err := capability.ParseBranchID(s); return err }},
		{"holder", o.holder, "key: jkt:… or x5t:…", func(s string) error { _, err := capability.ParseHolderKey(s); return err }},
		{"device", o.device, "device id: 64 hexadecimal digits", func(s string) error { _, err := capability.ParseDeviceID(s); return err }},
		{"subject", o.subject, "subject: 1 to 200 visible ASCII characters", validName(capability.MaxSubject)},
		{"for-audience", o.audience, "audience: 1 to 100 visible ASCII characters", validName(capability.MaxAudience)},
	} {
		if cmd.Flags().Changed(f.name) && f.parse(f.value) != nil {
			return usage(cmd, "--%s %q is no %s", f.name, f.value, f.want)
		}
	}
	return nil
}

func validName(most int) func(string) error {
	return func(s string) error {
		if !capability.ValidName(s, most) {
			return capability.ErrBadID
		}
		return nil
	}
}

func (a *app) revoke(cmd *cobra.Command, o *revokeOptions) error {
	if o.reason == "" {
		return usage(cmd, "--reason is required")
	}
	named, err := o.named(cmd)
	if err != nil {
		return err
	}
	revoke := func(ctx context.Context, c *operator.Client) (*api.RevokeResponse, error) {
		return c.Revoke(ctx, *named)
	}
	if named == nil {
		token, err := o.token.read(cmd)
		if err != nil {
			return err
		}
		r := api.SelfRevokeRequest{Token: token.Text(), Reason: o.reason, Whole: o.whole}
		revoke = func(ctx context.Context, c *operator.Client) (*api.RevokeResponse, error) {
			return c.RevokeSelf(ctx, r)
		}
	}
	return ask(a, cmd, &o.conn, revoke, func(p *printer, r *api.RevokeResponse) {
		done := revocation.Revocation{Kind: r.Kind, Token: r.Token, Branch: r.Branch}
		if named != nil {
			done = *named
		}
		also := ""
		if r.Reached > 0 {
			also = fmt.Sprintf(", and %d derived from it", r.Reached)
		}
		p.line("revoked %s %s%s", r.Kind, revoked(&done), also)
	})
}
