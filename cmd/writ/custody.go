package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/writ-dev/writ/authority"
	"github.com/writ-dev/writ/authority/api"
	"github.com/writ-dev/writ/authority/backup"
	"github.com/writ-dev/writ/authority/client"
	"github.com/writ-dev/writ/authority/offline"
	"github.com/writ-dev/writ/authority/operator"
	"github.com/writ-dev/writ/authority/state"
)

func (a *app) printRecipients(p *printer, list *api.RecipientList) {
	p.field("cluster key", "number "+strconv.FormatUint(uint64(list.Number), 10))
	var rows [][]string
	for _, r := range list.Recipients {
		rows = append(rows, []string{r.Name, r.Recipient})
	}
	p.table([]string{"OPENS FOR", "RECIPIENT"}, rows)
}

// recipientsCommand returns a command that prints the recipients.
func recipientsCommand(a *app, cmd *cobra.Command, call func(ctx context.Context, c *operator.Client) (*api.RecipientList, error)) *cobra.Command {
	var conn connection
	cmd.Args = noArguments
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return ask(a, cmd, &conn, call, a.printRecipients) }
	conn.add(cmd)
	return cmd
}

func newKeysRecipients(a *app) *cobra.Command {
	return recipientsCommand(a, &cobra.Command{
		Use:     "recipients",
		Short:   "list whose identities open the cluster key",
		Long:    "List whose identities open the cluster key: the nodes, and the recovery recipient.",
		Example: "  writ keys recipients",
	}, func(ctx context.Context, c *operator.Client) (*api.RecipientList, error) { return c.Recipients(ctx) })
}

func newKeysReseal(a *app) *cobra.Command {
	return recipientsCommand(a, &cobra.Command{
		Use:   "reseal",
		Short: "seal every key anew under a new cluster key",
		Long: `Seal every key again under a new cluster key, in one change. The authority keeps
running. Older backups still open with the same identities.`,
		Example: "  writ keys reseal",
	}, func(ctx context.Context, c *operator.Client) (*api.RecipientList, error) {
		return c.RotateClusterKey(ctx)
	})
}

func newKeysSetRecovery(a *app) *cobra.Command {
	var r api.RecoveryRequest
	cmd := recipientsCommand(a, &cobra.Command{
		Use:   "set-recovery",
		Short: "give a running authority another recovery recipient",
		Long: `Wrap the cluster key for a recovery recipient (writ keys recovery makes one), in place of
the one before or of none. Reseal afterwards, so that the old identity opens no later key.
With a disk or a backup, it still opens the present keys: if it was stolen, run
writ keys root --end-others first.`,
		Example: `  writ keys set-recovery --recipient "$(writ keys recovery --out recovery.txt)"`,
	}, func(ctx context.Context, c *operator.Client) (*api.RecipientList, error) {
		return c.SetRecovery(ctx, r)
	})
	cmd.Flags().StringVar(&r.Recipient, "recipient", "", "the `recipient`, writ-recipient-…; required")
	return cmd
}

func newKeysNode(a *app) *cobra.Command {
	var o opening
	var next newProtection
	var file string
	cmd := &cobra.Command{
		Use:   "node",
		Short: "give a stopped node a new key file",
		Long: `Give a stopped node a new key file; the node and its peers refuse the old one from then on.
With it and a copy of the disk, the keys of before can still be opened. So if the old file
may be in other hands, replace the keys as well: writ cluster remove --compromised, or, for a
node that is alone, writ cluster recover and writ keys ca rotate --at-once.

The other nodes of a cluster are asked, so that they know the node by the new key, with
which the old one agrees: a majority of the voters must be up. Where the key of a node
that is alone is lost, the recovery identity opens it instead; a member of a cluster that
has lost its key is replaced: have another node join, and remove it.`,
		Example: `  writ serve --init --data-dir ./data --node-key ./node.key --root-token ./root.token \
    --listen 127.0.0.1:0 > env & node=$!
  until test -s env; do sleep 0.1; done; kill $node; wait $node
  writ keys node --data-dir ./data --node-key ./node.key --new-node-key ./new.key`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := o.load(a, cmd)
			if err != nil {
				return err
			}
			if file == "" {
				return usage(cmd, "--new-node-key is required")
			}
			if err := checkDir(c.DataDir); err != nil {
				return err
			}
			key := next.key()
			key.Path = file
			if err := offline.ChangeKey(cmd.Context(), c.stoppedNode(a), o.identity, key); err != nil {
				return err
			}
			a.say(cmd, "the node starts with --node-key %s from now on", file)
			return a.emit(cmd, map[string]string{"node_key": file}, func(*printer) {})
		},
	}
	o.add(cmd)
	cmd.Flags().StringVar(&file, "new-node-key", "", "make this new key `file`; required")
	next.add(cmd)
	return cmd
}

// newProtection holds the new protection of a key file.
type newProtection struct{ passphrase, tpm string }

func (n *newProtection) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&n.passphrase, "new-passphrase-file", "", "`file` with the new passphrase of the key file")
	cmd.Flags().StringVar(&n.tpm, "new-node-key-tpm", "", "`TPM` to seal the key file to: a device, unix:PATH or tcp:HOST:PORT")
	cmd.MarkFlagsMutuallyExclusive("new-passphrase-file", "new-node-key-tpm")
}

func (n *newProtection) key() offline.KeyFile {
	c := config{PassphraseFile: n.passphrase}
	return offline.KeyFile{Passphrase: c.passphrase(), Protector: protector(n.tpm)}
}

func newKeysPassphrase(a *app) *cobra.Command {
	var flags configFlags
	var next newProtection
	var none bool
	cmd := &cobra.Command{
		Use:   "passphrase",
		Short: "protect the node's key file otherwise",
		Long: `Protect the node's key file with another passphrase, with this machine's TPM, or with
neither. The key stays the same; the node need not be stopped, but reads the file again
when keys change: change its configuration, and start it anew.

A file that is sealed to a TPM is useless on another machine. Root on this machine can
use it. TPM2_Clear makes it unreadable: have a recovery identity, or other nodes.`,
		Example: `  writ serve --init --data-dir ./data --node-key ./node.key --root-token ./root.token \
    --listen 127.0.0.1:0 > env & node=$!
  until test -s env; do sleep 0.1; done; kill $node; wait $node
  (umask 077; head -c 24 /dev/urandom | base64 > passphrase)
  writ keys passphrase --node-key ./node.key --new-passphrase-file passphrase`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := flags.load(a, cmd)
			if err != nil {
				return err
			}
			if (next == newProtection{}) == !none {
				return usage(cmd, "one of --new-passphrase-file, --new-node-key-tpm and --no-passphrase is required")
			}
			if err := checkOwner(c.NodeKey, os.Geteuid()); err != nil {
				return err
			}
			was := offline.KeyFile{Path: c.NodeKey, Passphrase: c.passphrase(), Protector: protector(c.NodeKeyTPM)}
			if err := offline.Reprotect(was, next.key()); err != nil {
				return err
			}
			a.say(cmd, "%s is protected anew", c.NodeKey)
			return a.emit(cmd, map[string]string{"node_key": c.NodeKey}, func(*printer) {})
		},
	}
	flags.add(cmd)
	next.add(cmd)
	cmd.Flags().BoolVar(&none, "no-passphrase", false, "leave the key file to its mode")
	return cmd
}

func newKeysCA(a *app) *cobra.Command {
	return group("ca", "look at and change the CA by which clients know the authority",
		newKeysCAShow(a), newKeysCARotate(a), newKeysCARetire(a))
}

func (a *app) printCA(p *printer, ca *api.CAInfo) {
	p.line("export WRIT_CA_FINGERPRINT=%s", ca.CAFingerprint)
	if ca.Retiring != "" {
		p.line("# good as well, until writ keys ca retire: %s", ca.Retiring)
	}
}

func newKeysCAShow(a *app) *cobra.Command {
	var conn connection
	var pemOnly bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "show the fingerprint that clients are to pin, or the CA's certificate",
		Long: `Show the fingerprint that clients are to pin, and that of the CA before while it is good.

With --pem, print the certificate whose fingerprint is pinned here, for programs that want
it as a file, such as curl, nginx, Node and Prometheus. That takes no credential. After
writ keys ca rotate, print it again.`,
		Example: `  writ keys ca show
  writ keys ca show --pem > ca.pem
  curl --cacert ca.pem "https://$WRIT_ADDR/readyz"`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if pemOnly {
				return a.printPinned(cmd, &conn)
			}
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.CAInfo, error) { return c.CA(ctx) }, a.printCA)
		},
	}
	conn.add(cmd)
	cmd.Flags().BoolVar(&pemOnly, "pem", false, "print the certificate that is pinned here, as PEM")
	return cmd
}

// printPinned prints the CA's certificate, which nodes send in their chain. It is verified by
// its hash alone, which must be the pinned one.
func (a *app) printPinned(cmd *cobra.Command, conn *connection) error {
	cfg, err := conn.config(a)
	if err != nil {
		return err
	}
	pin, err := client.ParseFingerprint(cfg.CAFingerprint)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), cmp.Or(cfg.Timeout, 10*time.Second))
	defer cancel()
	for _, addr := range cfg.Addrs {
		var resp *http.Response
		if resp, err = anyone(ctx, "https://"+addr+"/livez"); err != nil {
			continue
		}
		resp.Body.Close()
		err = client.ErrFingerprint
		chain := resp.TLS.PeerCertificates[1:]
		i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return sha256.Sum256(c.Raw) == pin })
		if i < 0 {
			continue
		}
		// While the CA is being replaced, the pinned CA has also signed the next CA's
		// certificate, which issues the nodes' certificates.
		var text bytes.Buffer
		for _, c := range chain {
			if c.CheckSignatureFrom(chain[i]) == nil {
				_ = pem.Encode(&text, &pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
			}
		}
		return a.emit(cmd, map[string]string{"certificates": text.String()}, func(p *printer) { p.err = writeAll(p.w, text.Bytes()) })
	}
	return err
}

func newKeysCARotate(a *app) *cobra.Command {
	var conn connection
	var r api.CARequest
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "give the authority another CA",
		Long: `Give the authority another CA, and every node a certificate by it. The CA before vouches
for the new one, so clients that pin either are served: give them the new fingerprint in
your own time, and then retire the old one (writ keys ca retire).

With --at-once it vouches for nothing: clients that pin it are refused from now on, as
they should be when its key may have leaked. After a node was compromised, use
writ cluster remove --compromised instead: then more than the CA has leaked.`,
		Example: "  writ keys ca rotate",
		Args:    noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.CAInfo, error) { return c.RotateCA(ctx, r) }, a.printCA)
		},
	}
	conn.add(cmd)
	cmd.Flags().BoolVar(&r.AtOnce, "at-once", false, "refuse clients that pin the CA before")
	return cmd
}

func newKeysCARetire(a *app) *cobra.Command {
	var conn connection
	cmd := &cobra.Command{
		Use:   "retire",
		Short: "end the CA before the present one",
		Long: `End the CA before the present one. Clients that still pin it are refused from now on, and
services that do so refuse every call. First give the new fingerprint to each (writ service
list) and restart it.`,
		Example: `  writ dev --detach > env && . ./env
  writ keys ca rotate > ca && . ./ca
  writ keys ca retire`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return ask(a, cmd, &conn, func(ctx context.Context, c *operator.Client) (*api.CAInfo, error) { return c.RetireCA(ctx) }, a.printCA)
		},
	}
	conn.add(cmd)
	return cmd
}

// explainBackup explains the errors of backups and restores.
func explainBackup(err error) *failure {
	msg := lower(err.Error())
	switch {
	case errors.Is(err, state.ErrUnknownCommand), errors.Is(err, state.ErrVersion):
		msg, _, _ = strings.Cut(msg, "\n") // remove the stack trace that follows
		return &failure{Code: "unknown_version", Message: msg, Hint: "a later version of writ has written to this log: start the node with that one"}
	case errors.Is(err, backup.ErrFormat):
		return &failure{Code: "backup", Message: msg, Hint: "take another copy of the backup, or an older one"}
	case errors.Is(err, authority.ErrUnfinished):
		return &failure{Code: "unfinished", Message: msg, Hint: "do it again: writ cluster backup restore, or writ cluster recover"}
	}
	return nil
}
